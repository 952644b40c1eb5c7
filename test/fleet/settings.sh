# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Settings in nats.conf that pass nats-server -t but fail at run time stop at most one node. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

good='max_payload: 2MB'
fatal_at_reload='remote_syslog: "unix:///run/no-such-syslog"'

scenario() {
	install_cluster
	good_edit
	unwritable_paths
	is_rolled_back "$fatal_at_reload" 'n1: reload' 'error connecting to syslog'
	is_rolled_back "$fatal_at_reload, max_subscriptions: 55000" 'n1: restart unibus-nats' 'error connecting to syslog'
	is_rolled_back 'max_control_line: 16' 'n1: reload' 'control line'
	ended_share_stays_ended
	staged_edit
	stopped_cluster
	good_restart
	rejected_reload
}

set_conf() { printf '%s\n' "$@" >"$work/alice/cluster/nats.conf"; }

# servers N...: prints the settings files of these nodes, and when their servers started and reloaded.
servers() {
	local n
	for n; do
		as_root "$n" 'stat -c "%i %Y" /etc/unibus/nats/conf.d/common.conf
			curl -s http://127.0.0.1:8222/varz | grep -e config_load_time -e server_id'
	done
}

all_healthy() { healthy 1 && healthy 2 && healthy 3; }

no_node_has() {
	local n
	for n in 1 2 3; do as_root "$n" "! grep -F '$1' /etc/unibus/nats/conf.d/common.conf" || fail "n$n still has $1"; done
}

good_edit() {
	local before
	before=$(began_everything)
	set_conf "$good" 'pid_file: "/var/lib/unibus/nats.pid"'
	good=$(<"$work/alice/cluster/nats.conf")
	append alice 'ACCOUNT_2="stats disk=1GB"' 'SHARE_1="from=shop to=stats subjects=orders.>"'
	ends 0 alice cluster apply --yes
	said 'n3: trying the edited nats.conf'
	all_have_loaded '"max_payload": 2097152'
	all_have_loaded to=stats
	[[ $(began_everything) == "$before" ]] || fail "a reload has become a restart"
	ends 0 alice cluster apply --check
	step "a good edit, an account and a share: reloads only"
}

unwritable_paths() {
	local before setting
	before=$(state_of 1 2 3)
	# Only the unit's sandbox makes this directory read-only.
	as_root 1 'install -d -o unibus-nats /var/log/nats'
	for setting in log_file pid_file; do
		set_conf "$setting: \"/var/log/nats/file\""
		ends 1 alice cluster apply --yes
		said "sets $setting, but nats-server on n1 cannot write /var/log/nats/file"
	done
	ends 1 alice deploy stage --yes
	said 'cannot write'
	is_same "$before" "$(state_of 1 2 3)" || fail "an unwritable path has reached a node"
	step "paths that the unit cannot write change no node"
}

# is_rolled_back SETTING WORDS...
is_rolled_back() {
	local before backups
	before=$(servers 2 3)
	backups=$(as_root 1 'ls /var/lib/unibus-deploy/backups')
	set_conf "$good" "$1"
	ends 1 alice cluster apply --yes
	said 'failed on n1' 'n1 is serving with its previous nats.conf again' "${@:2}"
	within 10 all_healthy
	[[ $(servers 2 3) == "$before" ]] || fail "$1 has reached a second node"
	[[ $(as_root 1 'ls /var/lib/unibus-deploy/backups') == "$backups" ]] || fail "deploy rollback would treat n1 differently"
	ends 0 alice cluster fetch
	[[ $(<"$work/alice/cluster/nats.conf") == "$good" ]] || fail "the record has kept $1"
	ends 0 alice cluster apply --check
	step "$1 failed on n1 only, which is back"
}

ended_share_stays_ended() {
	local n
	edit alice '/^SHARE_1/d'
	set_conf "$good" "$fatal_at_reload"
	ends 1 alice cluster apply --yes
	said 'has ended on all 3 nodes' 'The other changes remain in effect'
	all_have_loaded shop:1024
	for n in 1 2 3; do ! has_loaded "$n" to=stats || fail "n$n has the share again"; done
	set_conf "$good"
	ends 0 alice cluster apply --yes
	ends 0 alice cluster apply --check
	step "the rollback does not restore a share that the same run has ended"
}

staged_edit() {
	local before
	before=$(started 2 unibus-nats && started 3 unibus-nats)
	set_conf "$good" "$fatal_at_reload"
	ends 0 alice deploy stage --yes
	said 'Next: unibusctl cluster apply'
	ends 1 alice cluster apply --yes
	said 'n1 is serving with its previous nats.conf again'
	no_node_has remote_syslog
	[[ $(started 2 unibus-nats && started 3 unibus-nats) == "$before" ]] || fail "a staged edit has stopped a second node"
	step "a staged edit is tried on one node too, and then removed from all"
}

stopped_cluster() {
	local stopped n
	copy_directory alice bob
	echo "$good" >"$work/bob/cluster/nats.conf"
	for stopped in '1 2 3' '2 3'; do
		set_conf "$good" "$fatal_at_reload"
		ends 0 alice deploy stage --yes
		for n in $stopped; do as_root "$n" 'systemctl reload unibus-nats || true'; done
		for n in 1 2 3; do within 30 unhealthy "$n"; done
		ends 1 bob cluster apply --yes
		said 'has not seen revision'
		set_conf "$good"
		ends 0 alice cluster apply --yes
		said 'the cluster is down'
		unsaid 'could not be written to the audit log'
		within 30 all_healthy
		ends 0 alice cluster apply --check
		step "cluster apply has repaired the stopped servers $stopped, but not from an outdated directory"
	done
}

good_restart() {
	set_conf "$good" 'max_subscriptions: 60000'
	ends 0 alice cluster apply --yes
	[[ $(grep -c '^n.: restart' "$work/said") == 3 ]] || fail "not one restart for each node: $(<"$work/said")"
	all_have_loaded '"max_subscriptions": 60000'
	ends 0 alice cluster apply --check
	step "a good edit that needs a restart"
}

# stage_unmarked: installs the files, and removes the nodes' note that they need a restart. The next plan then expects a reload to work.
stage_unmarked() {
	local n
	ends 0 alice deploy stage --yes
	for n in 1 2 3; do as_root "$n" 'rm /run/unibus*/due/unibus-nats.config'; done
}

rejected_reload() {
	local before
	before=$(began_everything)
	set_conf "$good" 'max_subscriptions: 70000'
	stage_unmarked
	ends 1 alice cluster apply --yes
	said 'config reload not supported' 'n1 is serving with its previous nats.conf again' 'unibusctl cluster apply --restart'
	set_conf "$good" 'max_subscriptions: 60000'
	edit alice 's/shop disk=1GB/shop disk=2GB/'
	ends 0 alice cluster apply --yes
	[[ $(began_everything) == "$before" ]] || fail "a rejected reload has caused a restart that nobody asked for"

	set_conf "$good" 'max_subscriptions: 70000'
	stage_unmarked
	ends 0 alice cluster apply --restart --yes
	said '--restart was given'
	[[ $(grep -c '^n.: restart' "$work/said") == 3 ]] || fail "not one restart for each node: $(<"$work/said")"
	all_have_loaded '"max_subscriptions": 70000'
	ends 0 alice cluster apply --restart --check
	step "a rejected reload restarts nothing, and the suggested command applies the edit"
}
