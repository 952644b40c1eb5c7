# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Each command that changes nodes refuses while another run holds the lock, and changes nothing if the cluster has changed while its
# question was open. TestCommandsRespectTheLock of unibusctl fails for such a command that this file lacks.

for part in operators safe; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

command -v script >/dev/null || skip "there is no script: make fleet installs it"

commands_that_ask=(
	'account add ci'
	'account import ../../rows.env'
	'account remove idle'
	'account set shop --streams 500'
	'backup declare'
	'cluster apply'
	'cluster recover n1 --stream ROOM_ops'
	'cluster refill n3 --anyway'
	'monitoring config'
	'monitoring off'
	'share add shop stats --subjects b'
	'share remove shop stats --subjects a'
)
# Without --yes, these only show their plan.
commands_that_plan=(
	'cluster rollout reload'
	'cluster rollout restart'
	'cluster rollout upgrade'
	'deploy rollback'
	'deploy stage'
	'deploy start'
	'pki renew --all'
	'pki rotate-ca --authority cluster --stage trust'
)
declare -A askers

# refuses_while_locked WHO LINE...: another run holds the lock of n1 meanwhile.
refuses_while_locked() {
	local line
	as_root 1 'mkdir -p /run/unibus-deploy && cd /run/unibus-deploy
		echo "token bob runs a rollout" >holder && cut -d. -f1 /proc/uptime >renewed
		systemd-run -q -d -u holder sh -c "while cut -d. -f1 /proc/uptime >new; do mv new renewed; sleep 1; done"'
	for line in "${@:2}"; do
		# shellcheck disable=SC2086 # a command line
		ends 3 "$1" $line --yes
		said 'Cluster ' ': 10.77.0.1, ' 'another run is changing the nodes: bob runs a rollout'
	done
	as_root 1 'systemctl stop holder && rm /run/unibus-deploy/renewed'
}

has_asked_or_ended() { grep -qF '[y/N]' "$work/$1.screen" || ! kill -0 "${askers[$1]}"; }

# ask WHO LINE: starts a command at a terminal, and returns when it asks.
ask() {
	rm -f "$work/$1.keys" "$work/$1.screen"
	mkfifo "$work/$1.keys"
	laptop "$1" script -qefc "stty cols 500; unibusctl $2" /dev/null <>"$work/$1.keys" >"$work/$1.screen" 2>&1 &
	askers[$1]=$!
	within 120 has_asked_or_ended "$1"
	cp "$work/$1.screen" "$work/said"
	said '10.77.0.1, ' '[y/N]'
}

# confirms_in_vain WHO PATTERN: answers yes, and the command must refuse with words that match.
confirms_in_vain() {
	echo y >"$work/$1.keys"
	! wait "${askers[$1]}" || fail "went on: $(<"$work/$1.screen")"
	grep -qE "unibusctl: .*($2)" "$work/$1.screen" || fail "said otherwise: $(<"$work/$1.screen")"
}

# spares_occupied_machine WHO LINE: for the commands that install on empty machines.
spares_occupied_machine() {
	refuses_while_locked "$@"
	ask "$@"
	as_root 3 'mkdir -p /var/lib/unibus/jetstream/jetstream/CTRL'
	confirms_in_vain "$1" 'another cluster'
	as_root 3 'rm -r /var/lib/unibus'
	on 1 'test ! -e /etc/unibus' || fail "$2 has installed something"
}

# shellcheck disable=SC2034 # for fleet.sh
data_disks='' # this scenario mounts one by hand

mount_disk() { on 2 'mkdir -p /srv/disk /var/lib/unibus && mount --bind /srv/disk /var/lib/unibus'; }

on_empty_machines() {
	local init="cluster init --units $repo/deploy/systemd --recovery-file $safe/first.age --recovery-passphrase-file $safe/passphrase"
	write_inventory carol
	edit carol 's/=fleet/=unibus/; /ACCOUNT/d'
	ends 0 carol local up --timeout 5m
	ends 0 carol local down
	refuses_while_locked carol 'local grow --inventory nodes.env'

	write_inventory alice
	append alice ACCOUNT_2=stats ACCOUNT_3=idle 'SHARE_1="from=shop to=stats subjects=a"'
	spares_occupied_machine alice "$init"
	mount_disk
	# shellcheck disable=SC2086 # a command line
	ends 0 alice $init --yes --timeout 5m
	ends 0 alice account set idle --streams 200 # its own edit needs no question
	mkdir "$work/copies"
	find "$work/n1/root/var/lib/unibus-backup" -name '*.backup' -exec cp -t "$work/copies" {} +
	step "installed"
}

while_a_node_stops() {
	local before i
	before=$(state_of 1 3)
	echo ACCOUNT_1=ci >"$work/rows.env"
	refuses_while_locked alice "${commands_that_ask[@]}" "${commands_that_plan[@]}" 'cluster accept-disk n2'
	for i in "${!commands_that_ask[@]}"; do
		cp -a "$work/alice" "$work/op$i"
		append "op$i" 'SHARE_2="from=shop to=stats subjects=cards.>"' # a draft, so that even a harmless edit asks
		ask "op$i" "${commands_that_ask[i]}"
	done
	power_off 2
	within 60 ends 0 alice --direct user list
	for i in "${!commands_that_ask[@]}"; do confirms_in_vain "op$i" 'n2|changed since that plan'; done
	is_same "$before" "$(state_of 1 3)" || fail "a node was changed"
	step "nothing changes under another run's lock, or after a node has stopped"
}

while_a_node_returns() {
	local replace='cluster replace n2 root@10.77.0.4'
	anew 4
	comes_up 4 || fail "machine 4 does not boot"
	refuses_while_locked alice "$replace"
	# shellcheck disable=SC2086 # a command line
	within 60 ends 0 alice $replace --dry-run
	ask alice "$replace"
	boot 2
	comes_up 2 || fail "n2 does not boot"
	ask op0 'cluster accept-disk n2'
	mount_disk
	within 90 healthy 2
	confirms_in_vain op0 'changed since that plan'
	confirms_in_vain alice 'n2'
	on 4 'test ! -e /etc/unibus' || fail "a node that has returned was replaced"
	step "nothing changes after a node or its disk has returned"
}

after_a_total_loss() {
	local n
	for n in 1 2 3; do power_off "$n" && anew "$n"; done
	for n in 1 2 3; do comes_up "$n" || fail "machine $n does not boot"; done
	spares_occupied_machine bob "recovery restore $safe/first.age root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 \
		--backups $work/copies --handle bob --revoked none --old-cluster lost --passphrase-file $safe/passphrase"
}

scenario() {
	on_empty_machines
	while_a_node_stops
	while_a_node_returns
	after_a_total_loss
}
