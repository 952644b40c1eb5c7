# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Connection pacing with the real units, on systems that have their own firewall. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

# The usual base system has no nft.
cache=$cache/nftables
# shellcheck disable=SC2034 # for fleet.sh
base=$cache/bookworm-1
base_system bookworm nftables

clients=1100
request=/run/unibus-authcallout/pace

scenario() {
	local operator_rules
	operator_rules=$(nft_on 1 list ruleset)
	go build -C "$repo/test" -o "$work/unibus-crowd" ./cmd/unibus-crowd
	install_cluster
	upgrade_to_pacing
	invalid_requests
	connect_crowd
	doctor_checks
	storm
	abandoned_rule
	removal
}

nft_on() { ip netns exec "$id-n$1" nft "${@:2}"; }
rules_have() { nft_on "$1" list ruleset | grep -E -- "$2" >/dev/null; }
is_pacing() { rules_have "$1" '4250 timeout'; }
has_expired() { ! is_pacing "$1"; }
has_only_operator_rules() { [[ $(nft_on "$1" list ruleset) == "$operator_rules" ]]; }
all_connected() { [[ $(tail -n 1 "$work/crowd") == "$clients "* ]]; }
reports_overload() { on 1 'curl -sk https://10.77.0.1:8470/healthz' | grep -F login_overload >/dev/null; }
reports_no_overload() { healthy 1 && ! reports_overload; }
write_request() { as_root "$1" "echo '$2' >$request.new; chmod 644 $request.new; mv $request.new $request"; }
has_ignored() { [[ $(on 1 'journalctl -u unibus-pace' | grep -c 'invalid request') -ge $1 ]] && ! on 1 'systemctl is-active unibus-pace'; }

start_pacing() {
	write_request "$1" "20 $SECONDS"
	within 10 is_pacing "$1"
}

# The units are first put back to how earlier releases had them.
upgrade_to_pacing() {
	local n
	for n in 1 2 3; do
		as_root "$n" 'systemctl stop unibus-pace.path
			cd /usr/lib/systemd/system
			rm unibus-pace.*
			sed -i "s/ unibus-pace.path//; s/=0711/=0700/" unibus-authcallout.service
			chmod 700 /run/unibus-authcallout
			systemctl daemon-reload'
	done
	edit alice 's/disk=1GB/& connections=2000/'
	append alice CONNECTION_PACING=30
	ends 0 alice cluster apply --programs --units "$repo/deploy/systemd" --overwrite --yes --timeout 5m
	said 'temporary nftables rule' 'change CONNECTION_PACING'
	step "an upgrade announces pacing and sets the rate"
}

invalid_requests() {
	local text count=0
	for text in '0 1' '10001 1' '50;flush ruleset' ''; do
		write_request 1 "$text"
		within 10 has_ignored $((++count))
		has_only_operator_rules 1 || fail "the request '$text' has changed the rules"
	done
	step "invalid requests change nothing"
}

connect_crowd() {
	local n token
	ends 0 alice account grant shop alice
	ends 0 alice token create --account shop --out app.token
	token=$(<"$work/alice/cluster/app.token")
	for ((n = 0; n < clients; n++)); do echo "$token"; done >"$work/logins"
	operator "$work/unibus-crowd" -guide -servers "$nats" -ca "$work/alice/cluster/pki/client-ca.crt" <"$work/logins" &>"$work/crowd" &
	within 100 all_connected
	step "$clients clients are connected"
}

doctor_checks() {
	mv "$work/n3/root/usr/sbin/nft"{,.away}
	laptop alice unibusctl doctor --json >"$work/said" 2>&1 || true
	said 'install the nftables package on n3' 'unibus-pace.path is active'
	unsaid 'package on n1'
	step "doctor finds the node without nftables"
}

# The surviving servers are frozen at first, so that logins are late even on a fast machine.
storm() {
	local n
	for n in 1 2; do on "$n" 'systemctl kill --kill-whom=main -s STOP unibus-nats'; done
	kill_system 3
	for n in 1 2; do within 20 is_pacing "$n"; done
	# Every client may be waiting in the kernel's accept queue by now, so exceed the rate with connections of our own.
	# shellcheck disable=SC2016 # for the inner shell
	operator bash -c 'for i in $(seq 40); do timeout 1 bash -c "exec 3<>/dev/tcp/10.77.0.1/4250" & done; wait'
	within 10 rules_have 1 'counter packets [1-9]'
	for n in 1 2; do on "$n" 'systemctl kill --kill-whom=main -s CONT unibus-nats'; done
	step "pacing has started, and drops connections above its rate"
	[[ $(nft_on 1 list table inet firewall) == "$operator_rules" ]] || fail "the operator's rules have changed"
	within 20 reports_overload
	within 60 all_connected
	step "all clients are back"
	boot 3
	for n in 1 2; do within 40 has_only_operator_rules "$n"; done
	within 20 reports_no_overload
	on 1 'journalctl -u unibus-pace' | grep -F 'at most 30 new' >/dev/null || fail "the configured rate was not used"
	step "pacing has stopped, and the rules are as before"
}

abandoned_rule() {
	start_pacing 2
	on 2 'systemctl kill -s KILL unibus-pace'
	start_pacing 1
	# shellcheck disable=SC2016 # for the inner shell
	local connect='for i in $(seq 40); do exec 3<>/dev/tcp/10.77.0.1/$0; done'
	operator bash -ec "$connect" 8470
	ip netns exec "$id-n2" bash -ec "${connect/77/88}" 6250
	ip netns exec "$id-n1" bash -ec "$connect" 4250
	rules_have 1 'counter packets 0 ' || fail "the API, routes or local clients were paced"
	within 20 has_only_operator_rules 1
	within 20 has_expired 2
	step "other ports are not paced, and a rule that nobody renews expires"
}

removal() {
	start_pacing 1
	on 1 'systemctl restart unibus-authcallout && systemctl --quiet is-active unibus-pace.path'
	has_only_operator_rules 1 || fail "a restart of the auth service has left the rule"
	start_pacing 1
	ends 0 alice deploy rollback --node n1 --yes
	has_only_operator_rules 1 || fail "the rollback has left the rule"
	! on 1 'systemctl --quiet is-active unibus-pace.path' || fail "the rollback has left the path unit running"
	start_pacing 2
	on 2 'systemctl stop unibus-authcallout'
	within 2 has_only_operator_rules 2
	step "a rollback or a stop removes the rule"
}
