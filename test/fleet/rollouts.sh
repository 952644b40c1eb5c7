# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Gives each way of changing a cluster each fault of test/rollouts/table.go, and expects the outcome in that table.
# FLEET_CASES is a regular expression that selects cases by their name, such as "pki renew / node down".
# fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

local_conf=/etc/unibus/nats/conf.d/local.conf
fatal='remote_syslog: "unix:///run/no-such-syslog"'
units='unibus-nats unibus-authcallout unibus-membership'
faults=('bad nats.conf' 'bad local.conf' 'node down' 'no fault')
disk_mb=1100

scenario() {
	local rows row cells i
	install_cluster
	! is_selected 'new share' || account_with_its_share

	mapfile -t rows < <(sed -n '/^func BootedPaths/,/^}/s/^\t\trow("\(.*\)", \(.*\), \(.*\), \(.*\)),$/\1,\2,\3,\4,Applied/p' \
		"$repo/test/rollouts/table.go")
	((${#rows[@]} > 0)) || fail "the table has no rows for booted systems"
	for i in "${!faults[@]}"; do
		for row in "${rows[@]}"; do
			IFS=, read -ra cells <<<"$row"
			! is_selected "${cells[0]} / ${faults[i]}" || run_case "${cells[0]}" "${faults[i]}" "${cells[i + 1]}"
		done
	done
}

is_selected() { [[ $1 =~ ${FLEET_CASES:-.} ]]; }
all_healthy() { healthy 1 && healthy 2 && healthy 3; }

# servers N...: prints which process each of these nodes' servers is, and when it last loaded its files.
servers() {
	local n
	for n; do on "$n" 'curl -s http://127.0.0.1:8222/varz | grep -e config_load_time -e server_id' || true; done
}

# run_case PATH FAULT OUTCOME
run_case() {
	local path=$1 fault=$2 outcome=$3 words code=0 before_n1 before_others
	read -ra words <<<"$path"
	[[ $path != 'pki renew' ]] || words+=(--all)
	[[ $path != 'cluster rollout'* || $fault != 'node down' ]] || words+=(--timeout 5s)

	# Give the command something to do. Only cluster apply installs the operator's files itself.
	edit alice "s/^ACCOUNT_1=.*/ACCOUNT_1=\"shop disk=$((disk_mb += 10))MB\"/"
	[[ $fault != 'bad nats.conf' ]] || echo "$fatal" >"$work/alice/cluster/nats.conf"
	[[ $path == 'cluster apply' ]] || ends 0 alice deploy stage --yes
	add_fault "$fault"

	before_n1=$(servers 1)
	before_others=$(servers 2 3)
	laptop alice unibusctl "${words[@]}" --yes >"$work/said" 2>&1 </dev/null || code=$?
	[[ -z ${FLEET_VERBOSE:-} ]] || { echo "[alice]\$ unibusctl ${words[*]}"; cat "$work/said"; }
	case_name="$path / $fault"
	case $outcome in
	Applied | Skipped) expect "exit code 0" test "$code" = 0 ;;
	*) expect "a failure" test "$code" != 0 ;;
	esac
	check_outcome "$outcome" "$before_n1" "$before_others"

	remove_fault "$fault"
	step "$case_name: $outcome"
}

# expect WHAT COMMAND...
expect() { "${@:2}" >/dev/null || fail "$case_name: expected $1: $(<"$work/said")"; }

has_no_fatal_file() { as_root "$1" '! grep -q remote_syslog /etc/unibus/nats/conf.d/common.conf'; }

# check_outcome OUTCOME BEFORE_N1 BEFORE_OTHERS
check_outcome() {
	local n
	case $1 in
	Applied)
		expect "three serving nodes" all_healthy
		expect "the change on n3" has_loaded 3 "shop:$disk_mb"
		;;
	Skipped)
		for n in 1 2; do
			expect "n$n to serve" healthy "$n"
			expect "the change on n$n" has_loaded "$n" "shop:$disk_mb"
		done
		;;
	Rejected) expect "no server to be touched" test "$(servers 1 2 3)" = "$2"$'\n'"$3" ;;
	RolledBack)
		said 'n1 is serving with its previous nats.conf again'
		within 30 all_healthy
		for n in 1 2 3; do expect "the previous nats.conf on n$n" has_no_fatal_file "$n"; done
		expect "n2 and n3 to keep running" test "$(servers 2 3 | grep server_id)" = "$(grep server_id <<<"$3")"
		ends 0 alice cluster fetch
		expect "the record to lose the edit" test -z "$(grep -s remote_syslog "$work/alice/cluster/nats.conf")"
		;;
	StopsAtOne)
		said n1
		expect "n2 and n3 to be left alone" test "$(servers 2 3)" = "$3"
		for n in 2 3; do within 60 healthy "$n"; done
		;;
	*) fail "unknown outcome: $1" ;;
	esac
}

add_fault() {
	local n
	case $1 in
	'bad local.conf') for n in 1 2 3; do as_root "$n" "echo '$fatal' >>$local_conf"; done ;;
	'node down') as_root 3 "systemctl stop $units" ;;
	esac
}

# remove_fault FAULT: repairs the cluster as an operator would, and leaves it matching the files.
remove_fault() {
	local n
	case $1 in
	'bad nats.conf') rm -f "$work/alice/cluster/nats.conf" ;;
	'bad local.conf')
		for n in 1 2 3; do as_root "$n" "sed -i /remote_syslog/d $local_conf"; done
		as_root 1 "systemctl start $units"
		within 120 all_healthy
		;;
	'node down')
		as_root 3 "systemctl start $units"
		within 120 all_healthy
		;;
	esac
	ends 0 alice cluster apply --yes
	within 120 all_healthy
}

account_with_its_share() {
	local before backups
	before=$(began_everything)
	append alice 'ACCOUNT_2="stats disk=1GB"' 'SHARE_1="from=shop to=stats subjects=orders.>"'
	ends 0 alice deploy stage --yes
	backups=$(as_root 1 'ls /var/lib/unibus-deploy/backups')
	ends 0 alice cluster rollout reload --yes
	said 'Their shares follow in a second pass' 'works on all 3 nodes'
	all_have_loaded to=stats
	[[ $(began_everything) == "$before" ]] || fail "a reload has become a restart"
	[[ $(as_root 1 'ls /var/lib/unibus-deploy/backups') == "$backups" ]] || fail "deploy rollback wouldn't undo the stage"
	ends 0 alice cluster apply --check
	step "a rolling reload loads a new account before its share"
}
