# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# cluster apply is killed in each of its phases, and the same command finishes. fleet.sh sources this file.

for part in operators fatal; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

scenario() {
	local phase number=1
	install_cluster
	make_fatal_ssh
	# The second place and reload are those that bring the share.
	for phase in 'n2 lock_take 1' 'n2 receive 1' 'n1 applied_save 1' 'n2 place 1' 'n1 reload 1' 'n1 place 2' 'n3 reload 2'; do
		number=$((number + 1))
		append alice "ACCOUNT_$number=\"a$number disk=1MB memory=1MB\"" "SHARE_$number=\"from=shop to=a$number subjects=orders.>\""
		killed_at "$phase" cluster apply --yes
		finishes "add account a$number"
		all_have_loaded "to=a$number"
		step "killed at $phase, and finished"
	done

	# Once this setting is on the disks, nothing there shows that it needs a restart.
	echo 'max_subscriptions: 60000' >"$work/alice/cluster/nats.conf"
	killed_at 'n1 restart 1' cluster apply --yes
	finishes 'max_subscriptions to 60000'
	all_have_loaded '"max_subscriptions": 60000'
	step "killed during a restart, and finished"
}

finishes() {
	ends 0 alice cluster apply --yes
	said 'is locked'
	unsaid Drift
	ends 0 alice cluster apply --check
	ends 0 alice audit list --access --json --limit 200
	said "$1"
}
