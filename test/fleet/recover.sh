# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# A cluster is installed with backups and monitoring, shared with a second operator, lost with all its machines, and brought back
# on other addresses, as in docs/operate/team.md and recover.md. fleet.sh sources this file.

for part in safe offsite prometheus; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

commands=0
counted() {
	commands=$((commands + 1))
	"$@"
}

# program ARGUMENT...: the stock nats CLI, with a login token.
program() { laptop program nats --server "tls://$(<"$work/billing.token")@10.77.0.2:4250" --tlsca "$work/ca.crt" --timeout 20s "$@"; }

# as_user NAME ARGUMENT...
as_user() {
	laptop "$1" unibusctl --api-url https://10.77.0.2:8470 --nats-url tls://10.77.0.2:4250 --ca "$work/ca.crt" --identity "$work/$1.nk" "${@:2}"
}

from_empty_machines() {
	counted install_cluster --backup-command "$offsite_command" --backup-secret "$work/rclone.conf"
	counted alice account add shop --yes
	counted alice token create billing --account shop --yes >"$work/billing.token"
	counted alice monitoring config --yes
	counted cp "$work/alice/cluster/pki/client-ca.crt" "$work/ca.crt"
	counted program stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults >/dev/null
	counted program pub --jetstream orders.new 'order {{Count}}' --count 20 >/dev/null 2>&1
	((commands <= 8)) || fail "that took $commands commands"
	compgen -G "$work/offsite/*.backup" >/dev/null || fail "no backup has left the site"
	start_prometheus "$work/alice/cluster/monitoring"
	wait_for_targets
	step "$commands commands: a program stores messages, a backup is off the site, and Prometheus scrapes"
}

commit() {
	laptop "$1" git add -A
	laptop "$1" git -c user.name="$1" -c user.email="$1@fleet.test" commit -qm change
}

second_operator() {
	alice pki renew --dir pki --inventory nodes.env --all --yes
	prints "has the current keys" with_file alice verify "$safe/first.age"
	laptop alice git init -q
	commit alice
	laptop bob git clone -q "$work/alice/cluster" .
	[[ ! -e $work/bob/cluster/secrets && ! -e $work/bob/cluster/pki ]] || fail "Git has the keys"
	refuses "has another key" with_file bob use "$safe/first.age" --handle alice
	with_file bob use "$safe/first.age" --handle bob
	[[ -z $(laptop bob git status --porcelain) ]] || fail "the checkout has changed"
	prints bob bob whoami
	prints alice alice whoami
	bob cluster apply --check
	bob account add stats --yes
	step "a second operator has taken over in a Git checkout, with a file from before an account and a renewal"

	with_file spare use "$safe/first.age" --handle alice --replace-key
	laptop spare unibusctl cluster apply --check
	prints stats cat "$work/spare/cluster/nodes.env"
	! alice whoami 2>/dev/null || fail "the key of the lost laptop works"
	step "a new laptop has taken over, with the inventory of the nodes"
}

last_changes() {
	local user
	bob room create ops --durable
	for user in carol mallory; do
		bob user add "$user" "$(bob identity new --out "$work/$user.nk" | awk '$1 == "nkey" { print $2 }')"
		bob room add ops "$user"
	done
	as_user mallory pub ops 'before the loss'
	bob backup now
	bob user revoke mallory --yes
	bob account add late --yes
	# The first call may only wait for a run that the timer has begun.
	on 1 'systemctl start unibus-backup@state.service && systemctl start unibus-backup@state.service'
	refuses "have the cluster already" with_file bob restore "$safe/first.age" --backups "$work/offsite" --handle bob --revoked none --old-cluster lost
	step "after the last full backup, a user is revoked and an account is added"
}

lose_everything() {
	local n
	for n in 1 2 3; do power_off "$n"; done
	for n in 2 3 4; do anew "$n"; done
	wait_for_alert UnibusAllDown 120
	mkdir -p "$work/stale/cluster"
	cp "$work/alice/cluster/nodes.env" "$work/stale/cluster"
	rm -r "$work/alice" "$work/bob" "$work/spare"
	for n in 2 3 4; do comes_up "$n"; done
	install_rclone 2 3 4
	step "all machines and directories are lost, and an alert fires"
}

# Each node gets another address.
unstated=(restore "$safe/first.age" root@10.77.0.2 deploy@10.77.0.3 root@10.77.0.4 --backups "$work/offsite" --handle alice --revoked none)
restore=("${unstated[@]}" --old-cluster lost)

uploaded() { (cd "$work/offsite" && find . -type f | sort | xargs sha256sum); }

# The new machines can't reach the old ones, as in an isolated rehearsal, but they can reach the backup destination.
rehearse() {
	local before n
	before=$(uploaded)
	refuses "old-cluster is missing" with_file rehearsal "${unstated[@]}"
	prints "this is a rehearsal" with_file rehearsal "${unstated[@]}" --old-cluster running
	prints "before the loss" as_user carol history ops
	laptop rehearsal unibusctl account add rehearsed --yes
	prints "it stays on the site" laptop rehearsal unibusctl backup now
	for n in 2 3 4; do
		on "$n" 'sudo systemctl start unibus-backup@state.service unibus-backup@full.service'
		on "$n" '! sudo grep -q rclone /etc/unibus/backup.json /etc/unibus/creds/offsite.json' || fail "machine $n knows the destination"
	done
	[[ $(uploaded) == "$before" ]] || fail "the rehearsal has written to the backup destination"

	for n in 2 3 4; do power_off "$n" && anew "$n"; done
	for n in 2 3 4; do comes_up "$n"; done
	install_rclone 2 3 4
	step "a rehearsal has restored, changed and backed up the cluster, and has uploaded nothing"
}

# kill_at_step NUMBER: kills the restore when it begins that step.
kill_at_step() {
	local line
	# shellcheck disable=SC2016 # the inner shell expands them
	while read -r line; do
		echo "$line"
		[[ $line == "[$1/"* ]] || continue
		kill -KILL "$(<"$work/pid")"
		return
	done < <(laptop alice sh -c 'echo $$ >"$0" && exec unibusctl recovery "$@"' "$work/pid" "${restore[@]}" --passphrase-file "$safe/passphrase" --yes 2>&1)
	fail "the restore has ended before step $1"
}

bring_back() {
	local revive
	refuses "differ from those that the cluster last had" with_file stale "${restore[@]}"
	prints "rcat" with_file alice "${restore[@]}" --dry-run
	prints "lost: alice, bob" with_file alice "${restore[@]/#alice/admin}" --dry-run
	[[ -z $(ls -A "$work/alice/cluster") ]] || fail "a dry run has written files"
	kill_at_step 4
	kill_at_step 6
	with_file alice "${restore[@]}" 2>&1 | tee "$work/restore.log"
	grep -q 'their machines are lost: bob' "$work/restore.log" || fail "the restore does not name the other admin"
	prints "before the loss" as_user carol history ops
	! as_user mallory history ops 2>/dev/null || fail "the revoked user is back"
	prints revoked alice user show mallory
	prints late alice account list
	refuses "Authorization Violation" program stream info ORDERS
	read -ra revive < <(sed -n 's/.*To enable one that wasn.t revoked: unibusctl \(.*\) ID$/\1/p' "$work/restore.log")
	alice "${revive[@]}" all --yes 2>&1 | tee "$work/revive.log"
	! grep -q 'doctor-.* is active here' "$work/revive.log" || fail "it warns of the test users"
	prints "order 20" program stream get ORDERS 20
	! as_user mallory history ops 2>/dev/null || fail "the revoked user is back with the tokens"
	step "restored: the messages are there, the revoked user stays out, and the token works only on request"
}

go_on() {
	alice account add after --yes
	prints "your upload command succeeded" alice backup now
	alice cluster apply --check
	alice status
	refuses "already registered to user alice" with_file alice use "$safe/first.age" --handle bob --replace-key
	with_file bob use "$safe/first.age" --handle bob --replace-key --from root@10.77.0.4
	bob cluster apply --check
	with_file next restore "$safe/first.age" --backups "$work/offsite" --handle alice --files-only
	cmp "$work/alice/cluster/nodes.env" "$work/next/cluster/nodes.env"
	step "the restored cluster is changed and backed up, and the first recovery file still serves"
}

scenario() {
	other_site
	install_rclone 1 2 3
	from_empty_machines
	second_operator
	last_changes
	lose_everything
	rehearse
	bring_back
	go_on
}
