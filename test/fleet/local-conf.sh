# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Every command that reloads a server checks an edited local.conf, and a fatal one stops at most one node. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

local_conf=/etc/unibus/nats/conf.d/local.conf
fatal='remote_syslog: "unix:///run/no-such-syslog"'
reloading_commands=('cluster apply' 'cluster rollout reload' 'pki renew --all' 'cluster reload')

scenario() {
	install_cluster
	good_edits
	edit_that_needs_a_restart
	fatal_edit
	rejected_edits
	unparsable_edit
	file_already_in_use
	rolled_back_nats_conf
}

# set_local_conf 'N...' LINE...: replaces local.conf on these nodes.
set_local_conf() {
	local n
	for n in $1; do as_root "$n" "printf '%s\n' $(printf "'%s' " "${@:2}") >$local_conf"; done
}

# loads N...: prints when these nodes' servers started and last loaded their files.
loads() {
	local n
	for n; do on "$n" 'curl -s http://127.0.0.1:8222/varz | grep -e config_load_time -e server_id'; done
}

all_healthy() { healthy 1 && healthy 2 && healthy 3; }

# run_command CODE 'WORD...'
run_command() {
	local words
	read -ra words <<<"$2"
	ends "$1" alice "${words[@]}" --yes
}

good_edits() {
	local before command limit=9004
	before=$(began_everything)
	for command in "${reloading_commands[@]}"; do
		set_local_conf '1 2 3' "max_connections: $((--limit))"
		run_command 0 "$command"
		all_have_loaded "\"max_connections\": $limit"
	done
	[[ $(began_everything) == "$before" ]] || fail "a reload has become a restart"
	step "each command loads a good local.conf without a restart"
}

edit_that_needs_a_restart() {
	local before
	before=$(began_everything)
	set_local_conf 1 'max_connections: 9000' 'max_subscriptions: 60000'
	ends 1 alice cluster rollout reload --yes
	said 'still runs its old configuration'
	ends 1 alice cluster apply --yes
	said 'will restart the server instead'
	[[ $(began_everything) == "$before" ]] || fail "a rejected reload has caused a restart that nobody asked for"
	ends 0 alice cluster apply --yes
	has_loaded 1 '"max_subscriptions": 60000' || fail "n1 has not loaded its edit"
	step "a rejected reload restarts nothing, and the next cluster apply restarts that server"
}

# restore N...: puts back the local.conf that these nodes' servers run with.
restore() {
	local n
	for n; do as_root "$n" "cat /var/tmp/working.conf >$local_conf"; done
}

# add_line LINE: appends a line to the working local.conf of every node.
add_line() {
	local n
	for n in 1 2 3; do as_root "$n" "[ -e /var/tmp/working.conf ] || cp $local_conf /var/tmp/working.conf
		{ cat /var/tmp/working.conf; echo '$1'; } >$local_conf"; done
}

# insist: runs every command that the errors and unibusctl status suggest, and the others that load files, without
# correcting anything.
insist() {
	local command words
	as_root 1 'systemctl reload-or-restart unibus-nats || true'
	for command in "${reloading_commands[@]}" 'cluster apply' 'cluster apply --restart' 'cluster reload --node n2' \
		'cluster rollout reload --from n2 --timeout 5s' 'cluster rollout upgrade --from n2 --timeout 5s' \
		'cluster rollout restart --from n2 --timeout 5s' 'account set shop --disk 3GB'; do
		read -ra words <<<"$command"
		! laptop alice unibusctl "${words[@]}" --yes >"$work/said" 2>&1 </dev/null || fail "$command has succeeded: $(<"$work/said")"
		[[ -z ${FLEET_VERBOSE:-} ]] || { echo "[alice]\$ unibusctl $command"; cat "$work/said"; }
		[[ $(loads 2 3) == "$1" ]] || fail "$command has reached a second server: $(<"$work/said")"
	done
}

fatal_edit() {
	local before command
	before=$(loads 2 3)
	add_line "$fatal"
	edit alice 's/shop disk=1GB/shop disk=2GB/'
	ends 1 alice cluster apply --yes
	said 'local.conf failed on n1' 'error connecting to syslog' "correct $local_conf on n1"
	unsaid 'nats.conf'
	laptop alice unibusctl status >"$work/said" 2>&1 || true
	said 'local.conf failed on n1' 'Correct that first'

	ends 3 alice cluster apply --yes
	said "local.conf on n2 and n3" 'could stop a second server' 'error connecting to syslog'
	insist "$before"
	step "a fatal local.conf on all nodes has stopped only n1, whatever was run next"

	restore 2 3
	ends 0 alice cluster apply --yes
	has_loaded 2 shop:2048 || fail "n2 has not loaded the new limit"
	step "with their working files restored, the other nodes reload while n1 is down"

	restore 1
	within 30 all_healthy
	ends 0 alice cluster apply --yes
	ends 0 alice cluster apply --check

	for command in "${reloading_commands[@]:1}"; do
		before=$(loads 2 3)
		add_line "$fatal"
		case $command in
		'cluster reload') run_command 3 "$command" ;; # it asks for the reload over NATS, and gets no answer
		*) run_command 1 "$command" ;;
		esac
		if [[ $command != 'cluster reload' ]]; then # it has no access to the node's files and log
			said 'local.conf failed on n1' 'error connecting to syslog'
		fi
		[[ $(loads 2 3) == "$before" ]] || fail "$command has reached a second server"
		restore 1 2 3
		within 30 all_healthy
	done
	ends 0 alice pki renew --yes
	step "the other commands stop at n1 too, and correcting the file brings it back"
}

rejected_edits() {
	local before command
	before=$(loads 1 2 3)
	for command in "${reloading_commands[@]:0:3}" 'cluster rollout restart' 'cluster refill n1 --anyway' \
		'cluster recover n1 --stream UNIBUS_users'; do
		add_line 'authorization { timeout: 30 }'
		run_command 1 "$command"
		said "$local_conf:" 'on n1'
		add_line 'log_file: "/var/log/nats.log"'
		run_command 1 "$command"
		said 'local.conf sets log_file, but nats-server on n1 cannot write /var/log/nats.log'
	done
	[[ $(loads 1 2 3) == "$before" ]] || fail "a rejected edit has reached a server"
	restore 1 2 3
	step "a critical finding and an unwritable path reach no server"
}

is_config_rejected() { as_root 1 'grep -q config_rejected /run/unibus-store/report.json'; }
is_config_accepted() { ! is_config_rejected; }

# The store check tells the node, which then postpones its repairs. That must work inside the check's sandbox.
unparsable_edit() {
	is_config_accepted || fail "a valid configuration is reported as rejected"
	add_line 'max_payload: {'
	within 30 is_config_rejected
	run_command 1 'cluster refill n1 --anyway'
	said "$local_conf:" 'on n1'
	restore 1 2 3
	within 30 is_config_accepted
	step "a node knows when its server couldn't start again"
}

# A server that has loaded a bad file by other means must not block changes, least of all the file's removal.
file_already_in_use() {
	set_local_conf 2 'max_connections: 150' 'trace: true'
	ends 1 alice cluster apply --yes
	said 'max_connections'
	as_root 2 'systemctl reload unibus-nats'
	within 10 has_loaded 2 '"max_connections": 150'
	edit alice 's/shop disk=2GB/shop disk=3GB/'
	ends 0 alice cluster apply --yes
	said 'already runs with it' 'trace writes'
	restore 2
	ends 0 alice cluster apply --yes
	unsaid WARNING
	ends 0 alice cluster apply --check
	step "a critical finding in a file that is in use is only a warning, and the file can be corrected"
}

rolled_back_nats_conf() {
	echo "$fatal" >"$work/alice/cluster/nats.conf"
	ends 1 alice cluster apply --yes
	said 'n1 is serving with its previous nats.conf again'
	laptop alice unibusctl status >"$work/said" 2>&1 || true
	said 'nats.conf failed on n1' 'Correct that first'
	step "after a rollback, status says to correct nats.conf first"
}
