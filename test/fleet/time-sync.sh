# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# At boot, a server waits for network time, but not forever. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

waiter=/usr/lib/systemd/systemd-time-wait-sync

scenario() {
	install_cluster
	# The systems are containers, in which the unit is skipped.
	as_root 1 'mkdir -p /etc/systemd/system/unibus-clock.service.d
		printf "[Unit]\nConditionVirtualization=\nConditionFileIsExecutable=\n" >/etc/systemd/system/unibus-clock.service.d/test.conf'
	real_waiter
	# They also share the host's clock, whose state a test must not change. A file stands in for that.
	as_root 1 "printf '#!/bin/sh\n[ -e /run/synchronised ] || exec sleep 60\n' >$waiter"
	synchronised_late
	never_synchronised
}

reboot_n1() {
	power_off 1
	boot 1
	comes_up 1 || fail "n1 does not boot"
}

is_waiting() { [[ $(on 1 'systemctl show -P ActiveState unibus-clock') == activating ]]; }

clock_log() { as_root 1 'journalctl -b -q -o cat -u unibus-clock'; }

# The program must be able to read the clock's state inside the unit's sandbox.
real_waiter() {
	as_root 1 "mv $waiter $waiter.real
		printf '#!/bin/sh\ntimeout 0.5 $waiter.real 2>&1 | systemd-cat -t waiter; exit 0\n' >$waiter
		chmod 755 $waiter"
	reboot_n1
	within 60 healthy 1
	local output
	output=$(as_root 1 'journalctl -b -q -o cat -t waiter')
	[[ $output == *'adjtime state'* ]] || fail "the program cannot read the clock: $output"
	step "systemd's program works in the sandbox"
}

synchronised_late() {
	reboot_n1
	within 10 is_waiting
	[[ $(on 1 'systemctl show -P MainPID unibus-nats') == 0 ]] || fail "the server has started before the clock was synchronised"
	as_root 1 'touch /run/synchronised'
	within 60 healthy 1
	[[ $(clock_log) != *'starts anyway'* ]] || fail "the wait has not noticed the synchronisation"
	step "the server starts once the clock is synchronised"
}

never_synchronised() {
	reboot_n1
	within 150 healthy 1
	[[ $(clock_log) == *'starts anyway'* ]] || fail "no timeout was logged: $(clock_log)"
	as_root 1 'systemctl is-system-running --wait >/dev/null || true; ! systemctl --quiet is-failed unibus-clock' || fail "the timeout counts as a failure"

	as_root 1 'timeout 60 systemctl start unibus-clock' || fail "a start after the boot has waited too"
	step "without network time the node starts after the timeout, and later starts don't wait"
}
