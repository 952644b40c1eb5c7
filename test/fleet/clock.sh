# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Wrong clocks, with the real units. fleet.sh sources this file. Run it as TestFleetGuardsItsClocks, which builds the programs in
# FLEET_SKEWED. They add the seconds in /etc/test-clock to their wall clock, so the host's clock never changes.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

scenario() {
	local n nats_cli=$bin/nats
	local bin=${FLEET_SKEWED:?run TestFleetGuardsItsClocks}
	for n in 1 2 3; do
		set_clock "$n" 0
		as_root "$n" 'mkdir /etc/systemd/system/service.d
			printf "[Service]\nEnvironment=UNIBUS_TEST_CLOCK=/etc/test-clock\n" >/etc/systemd/system/service.d/clock.conf'
	done
	install_cluster
	ends 0 alice account grant shop alice
	ends 0 alice token create --account shop --out app.token
	within 20 kv add sessions --replicas 3 --ttl 30m
	kv put sessions k old >/dev/null
	stepped_clock
	boot_on_a_wrong_clock
	overridden_guard
	killed_guard
	unreadable_peers
	operator_clock
}

set_clock() { perl -e 'print pack "q", shift' -- "$2" 1<>"$work/n$1/root/etc/test-clock"; }
kv() { laptop alice "$nats_cli" --no-context -s "$nats" --tlsca pki/client-ca.crt --token "$(<"$work/alice/cluster/app.token")" --timeout 10s kv "$@"; }
gate_opens() { ends 0 alice cluster gate --timeout 5m; }
has_server() { on 2 'grep -qx nats-server /proc/[0-9]*/comm 2>/dev/null'; }
has_logged() { on 2 'journalctl -b -u unibus-nats' | grep -F -- "$1" >/dev/null; }
status_says() { { laptop alice unibusctl status 2>&1 || true; } | tr -s ' \n' ' ' | grep -F -- "$1" >/dev/null; }
has_no_clock_warning() { laptop alice unibusctl status && ! status_says 'its clock'; }

stepped_clock() {
	set_clock 2 3600
	within 20 has_logged 'killing nats-server because the clock is wrong'
	within 20 has_logged 'nats-server does not start because the clock is wrong'
	within 30 status_says 'its clock is 1h ahead'
	! has_server || fail "n2 runs its server on a wrong clock"
	set_clock 2 0
	within 60 status_says 'shop/KV_sessions'
	on 2 'sudo rm /etc/unibus/disk/clock-incident.json'
	gate_opens
	step "a step stops the server, which returns with the right time and names the stream"
}

boot_on_a_wrong_clock() {
	power_off 2
	set_clock 2 $((400 * 86400))
	boot 2
	comes_up 2 || fail "n2 does not boot"
	within 30 status_says 'its clock is 400 days ahead'
	[[ $(started 2 unibus-nats) == 0 ]] || fail "n2 has started its server on a wrong clock"
	set_clock 2 0
	gate_opens
	[[ $(kv get sessions k --raw) == old ]] || fail "the key is lost"
	ends 0 alice cluster check --deep
	step "a node that boots beyond the end of all certificates waits for the right time"
}

overridden_guard() {
	set_clock 2 120
	within 30 status_says 'its clock is 2m ahead'
	on 2 'sudo touch /etc/unibus/disk/trust-clock'
	within 20 has_server
	set_clock 2 0
	within 60 status_says 'clock guard is turned off'
	on 2 'sudo rm /etc/unibus/disk/trust-clock /etc/unibus/disk/clock-incident.json'
	gate_opens
	step "the override starts the server"
}

# The peers do not answer the guard, so it keeps the server frozen for long enough to be killed meanwhile.
killed_guard() {
	local n
	for n in 1 3; do firewall "$n" 'tcp dport 8470 ip saddr 10.77.0.2 drop'; done
	# shellcheck disable=SC2016 # the node expands it
	as_root 2 'server=$(systemctl show -P MainPID unibus-nats)
		guard=$(cat /proc/$server/task/*/children)
		becomes() { timeout 10 sh -c "until grep -q \"^State:.$1\" /proc/$server/status; do :; done"; }
		printf "\011" 1<>/etc/test-clock
		becomes T
		kill -KILL $guard
		printf "\000" 1<>/etc/test-clock
		becomes "[RS]"' || fail "the server was not frozen, or stays frozen without its guard"
	for n in 1 3; do firewall "$n"; done
	within 60 status_says 'clock guard is not running'
	on 2 'sudo systemctl restart unibus-nats'
	gate_opens
	within 60 has_no_clock_warning
	step "a frozen server continues when its guard is killed, and the node warns until it is restarted"
}

unreadable_peers() {
	on 2 'sudo chmod 600 /etc/unibus/node.env'
	within 60 status_says 'clock guard cannot find the other nodes'
	ends 0 alice cluster apply --yes
	within 30 has_no_clock_warning
	step "the node warns while its guard cannot read node.env, and cluster apply repairs that"
}

# To unibusctl, three nodes whose date command is an hour behind look like an operator who is an hour ahead.
operator_clock() {
	local n before
	for n in 1 2 3; do
		mv "$work/n$n/root/usr/bin/date"{,.real}
		printf '#!/bin/sh\nexec date.real -d "1 hour ago" "$@"\n' | install /dev/stdin "$work/n$n/root/usr/bin/date"
	done
	before=$(state_of 1 2 3)
	ends 1 alice pki renew --all --yes
	said 'clock is 1h ahead of the nodes'
	is_same "$before" "$(state_of 1 2 3)" || fail "a node was changed"
	for n in 1 2; do mv "$work/n$n/root/usr/bin/date"{.real,}; done
	ends 0 alice pki renew --all --yes
	step "certificates are renewed only if most nodes agree with the operator's clock"
}
