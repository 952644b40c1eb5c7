# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Disks that are missing, late, exchanged and new, with the real units. fleet.sh sources this file.
# The store of n1 is on the root disk, that of n2 is mounted by hand, and that of n3 by fstab. They are bind mounts, which
# inside the sandbox of a unit look just like a plain directory.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

# shellcheck disable=SC2034 # for fleet.sh
data_disks='' older_release=yes

scenario() {
	local was
	was=$(older 8d5e6b48)
	as_root 2 'mkdir /srv/disk /var/lib/unibus'
	mount_disk
	as_root 3 'mkdir /srv/disk /var/lib/unibus; echo "/srv/disk /var/lib/unibus none bind" >>/etc/fstab; systemctl daemon-reload; mount -a'
	bin=$was/bin repo=$was/tree install_cluster
	fill_buckets
	ends 0 alice cluster apply --programs --units "$repo/deploy/systemd" --yes --timeout 5m
	step "upgraded"
	forgotten_mount
	mounted_late
	ordinary_reboots
	new_disk
	older_release
}

mount_disk() { on 2 'mount --bind /srv/disk /var/lib/unibus'; }
gate_opens() { ends 0 alice cluster gate --timeout 5m; }
has_server() { on "$1" 'grep -qx nats-server /proc/[0-9]*/comm 2>/dev/null'; }
lacks_server() { ! has_server "$1"; }
status_says() { { laptop alice unibusctl status 2>&1 || true; } | tr -s ' \n' ' ' | grep -F -- "$1" >/dev/null; }
has_logged() { on 2 'journalctl -u unibus-nats' | grep -F -- "$1" >/dev/null; }
kv() { laptop alice nats --no-context -s "$nats" --tlsca pki/client-ca.crt --token "$(<"$work/alice/cluster/app.token")" --timeout 10s kv "$@"; }
has_key() { [[ $(kv get "$1" k --raw) == old ]]; }

power_cycle() {
	power_off "$1"
	boot "$1"
	comes_up "$1" || fail "n$1 does not boot"
}

# fill_buckets: sets buckets to those whose one replica is on n2.
fill_buckets() {
	local i
	ends 0 alice account grant shop alice
	ends 0 alice token create --account shop --out app.token
	for i in 1 2 3 4 5 6; do
		within 20 kv add "b$i"
		kv put "b$i" k old >/dev/null
	done
	mapfile -t buckets < <(on 2 'ls /srv/disk/jetstream/jetstream/APP_shop/streams' | sed -n 's/^KV_//p')
	((${#buckets[@]} > 0)) || fail "n2 has no bucket"
}

buckets_are_whole() {
	local bucket
	gate_opens
	for bucket in "${buckets[@]}"; do within 20 has_key "$bucket"; done
}

forgotten_mount() {
	power_cycle 2
	within 30 status_says 'Is the disk mounted?'
	status_says 'unibusctl cluster accept-disk n2' || fail "status names no command"
	within 10 has_logged 'Is the disk mounted?'
	ends 3 alice cluster gate --timeout 5s
	said 'Is the disk mounted?'
	on 2 'test ! -e /var/lib/unibus/jetstream' || fail "n2 has begun a store on its root disk"
	mount_disk
	buckets_are_whole
	step "without its mount an upgraded node asks, and with it the node starts by itself"
}

mounted_late() {
	power_cycle 2
	ends 0 alice cluster accept-disk n2 --yes
	said 'mount at /var/lib/unibus'
	gate_opens
	mount_disk
	within 10 lacks_server 2
	within 30 status_says 'exchanged under the running server'
	has_logged 'status=9/KILL' || fail "the server was not killed"
	power_cycle 2
	mount_disk
	within 30 status_says 'exchanged under the running server'
	ends 2 alice cluster accept-disk n2
	said "shop/KV_${buckets[0]}" 'it ran: /' 'their place: /'
	lacks_server 2 || fail "the server has started unasked"
	ends 0 alice cluster accept-disk n2 --yes
	on 2 'ss -Hltn sport = :4222 | grep LISTEN' >/dev/null || fail "accept-disk has succeeded before the server listens"
	buckets_are_whole
	step "a late mount kills the server, which waits for the operator, and the buckets are whole"

	# shellcheck disable=SC2016 # the machine expands it
	on 2 'systemctl stop --no-block unibus-nats
		until [ "$(systemctl show -P ActiveState unibus-nats)" = deactivating ]; do :; done
		mount -t tmpfs none /var/lib/unibus'
	within 10 on 2 'test -s /etc/unibus/disk/exchange.json'
	within 10 lacks_server 2
	on 2 'umount /var/lib/unibus'
	ends 0 alice cluster accept-disk n2 --yes
	buckets_are_whole
	step "so does a mount during an orderly stop"

	on 2 'umount -l /var/lib/unibus; systemctl restart unibus-nats' 2>/dev/null && fail "n2 has started after a lazy unmount"
	on 2 'test ! -e /etc/unibus/disk/exchange.json' || fail "the unmount has reached the sandbox"
	mount_disk
	buckets_are_whole
	step "a lazy unmount leaves the server its disk, and refuses the next start"
}

ordinary_reboots() {
	local n
	for n in 1 3; do
		power_cycle "$n"
		gate_opens
	done
	step "nodes on the root disk and with a mount in fstab reboot as ever"
}

new_disk() {
	as_root 3 'mv /srv/disk /srv/broken; mkdir /srv/disk'
	power_cycle 3
	gate_opens
	as_root 3 'test -d /srv/disk/jetstream/jetstream/CTRL' || fail "the new disk is empty"
	step "a new disk in the old place fills by itself"
}

# Between a downgrade of the programs and that of the units, the new unit meets the older program.
older_release() {
	on 2 'cat >/usr/sbin/older && chmod 755 /usr/sbin/older && mv /usr/sbin/older /usr/sbin/unibus-membership' <"$was/bin/unibus-membership"
	on 2 'systemctl restart unibus-nats unibus-membership'
	buckets_are_whole
	ends 0 alice deploy stage --bin "$was/bin" --units "$was/tree/deploy/systemd" --node n2 --yes --overwrite
	on 2 'systemctl restart unibus-nats unibus-authcallout unibus-membership'
	buckets_are_whole
	step "the older release starts under the new unit, and under its own"
}
