# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Real places for backups, for scenarios that source this file: MinIO on the operator's machine, and a share of machine 4.

for part in safe offsite; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

minio=$(PATH=$repo/bin/tools:$PATH command -v minio) || skip "there is no minio: make needs-fleet installs it"
directory=$work/alice/cluster

# s3_server: starts it with the bucket unibus. $work/rclone.conf is the file of the guide.
s3_server() {
	operator env -i HOME="$work" MINIO_ROOT_USER=backups MINIO_ROOT_PASSWORD=offsite-password MINIO_UPDATE=off MINIO_BROWSER=off \
		"$minio" server "$work/minio" --address 10.77.0.9:9000 >"$work/minio.log" 2>&1 &
	printf '%s\n' '[offsite]' 'type = s3' 'provider = Other' 'endpoint = http://10.77.0.9:9000' \
		'access_key_id = backups' 'secret_access_key = offsite-password' >"$work/rclone.conf"
	within 30 s3 mkdir offsite:unibus
}

s3() { operator env -i "$rclone" --config "$work/rclone.conf" --quiet "$@"; }

# open_bucket NAME ACTIONS: makes a bucket in which a client without a key may do only that.
open_bucket() {
	local policy
	s3 mkdir "offsite:$1"
	printf -v policy '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*","Action":[%s],"Resource":["arn:aws:s3:::%s","arn:aws:s3:::%s/*"]}]}' "$2" "$1" "$1"
	operator curl -sS --fail-with-body --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u backups:offsite-password -X PUT --data-binary "$policy" \
		-H "x-amz-content-sha256: $(printf %s "$policy" | sha256sum | cut -d' ' -f1)" "http://10.77.0.9:9000/$1?policy="
}

file_server() {
	[[ -n $(command -v sshfs) && -c /dev/fuse ]] || skip "there is no sshfs or no FUSE: make needs-fleet installs sshfs"
	anew 4
	comes_up 4 || fail "the file server does not boot"
	ssh-keygen -q -t ed25519 -N '' -f "$work/share-key"
	on 4 'sudo sh -c "rm -f ~root/.bashrc && mkdir -p ~root/.ssh /srv/closed && mkdir -m 777 /srv/backups /srv/other /srv/full && cat >>~root/.ssh/authorized_keys"' <"$work/share-key.pub"
	on 4 'sudo mount -t tmpfs -o size=4k,mode=777 tmpfs /srv/full && echo x >/srv/full/x'
}

# mount_share N EXPORT [OPTIONS]: mounts a directory of the file server at /mnt/backups, in place of what was there.
mount_share() {
	local root=$work/n$1/root
	if [[ ! -d $root/opt/sshfs ]]; then # what apt-get would do
		mkdir "$root/opt/sshfs"
		ldd "$(command -v sshfs)" | awk '/libfuse|libglib|libgthread/ { print $3 }' |
			xargs cp -t "$root/opt/sshfs" "$(command -v sshfs)" "$work/share-key" "$work/known_hosts"
		on "$1" 'sudo mkdir /mnt/backups && { test -c /dev/fuse || sudo mknod /dev/fuse c 10 229; }'
	fi
	unmount_share "$1"
	on "$1" "sudo systemd-run -q -p Type=forking -E LD_LIBRARY_PATH=/opt/sshfs /opt/sshfs/sshfs root@10.77.0.4:/srv/$2 /mnt/backups \
		-o IdentityFile=/opt/sshfs/share-key,UserKnownHostsFile=/opt/sshfs/known_hosts,${3:-allow_other}"
}

unmount_share() { on "$1" '! grep -q " /mnt/backups " /proc/mounts || sudo umount -l /mnt/backups'; }

# program ARGUMENT...: the stock nats CLI, with a login token.
program() { laptop program nats --server "tls://$(<"$work/billing.token")@10.77.0.2:4250" --tlsca "$work/ca.crt" --timeout 20s "$@"; }

open_shop() {
	alice account add shop --yes
	alice token create billing --account shop --yes >"$work/billing.token"
	cp "$directory/pki/client-ca.crt" "$work/ca.crt"
	within 30 program stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults
	program consumer add ORDERS billing --pull --defaults >/dev/null
	take_orders
}

take_orders() { program pub --jetstream orders.new 'order {{Count}}' --count 20 >/dev/null 2>&1; }

set_schedule() {
	sed -i "s/^BACKUP_EVERY=.*/BACKUP_EVERY=$1/" "$directory/nodes.env"
	prints 'spread evenly' alice cluster apply --yes
}

# has_backups_since NAME PLACE: each node has copied one with a later name.
has_backups_since() {
	local nodes
	nodes=$(alice backup list --backups "$2" | awk -v since="$1" '$1 > since && $2 == "full" { sub(/.*-/, "", $1); print $1 }' | sort -u | wc -l)
	((nodes == 3))
}

# let_timers_back_up PLACE: lets a day pass in a minute.
let_timers_back_up() {
	local since
	since=unibus-$(date -u +%Y%m%dT%H%M%S)~
	set_schedule 1m
	LC_ALL=C within 120 has_backups_since "$since" "$1"
	set_schedule 24h
}
