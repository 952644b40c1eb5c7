# shellcheck shell=sh
# These functions tell whether a machine is fit to be a node. They change nothing.

# machine_disk KIND DIR: prints the size and the free space of the file system on which DIR
# is or would be, and what DIR holds, in KiB; then the device.
machine_disk() {
	dir=$2
	until [ -d "$dir" ]; do dir=$(dirname "$dir"); done
	held=$(du -skH "$2" 2>/dev/null | cut -f1)
	echo "$1 $(df --output=size,avail -k "$dir" | tail -n 1) ${held:-0} $(stat -L -c %d "$dir")"
}

# machine_facts STORE BACKUPS: describes the system, and the disks of these two directories.
machine_facts() {
	echo "system $(sed -n 's/^PRETTY_NAME=//p' /etc/os-release 2>/dev/null | tr -d '"')"
	[ ! -d /run/systemd/system ] || systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/systemd \1/p'
	command -v bash >/dev/null || echo "missing bash"
	sed -n 's/^MemTotal: *\([0-9]*\).*/memory \1/p' /proc/meminfo
	machine_disk disk "$1"
	machine_disk backups "$2"
	stored
	cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | sed -n 's/^ *[0-9]*: [0-9A-F]*:\([0-9A-F]*\) [0-9A-F:]* 0A .*/listens \1/p'
	ip -o addr show up scope global 2>/dev/null | while read -r _ device _ address rest; do
		case $rest in *temporary* | *deprecated*) ;; *) echo "address $device $address" ;; esac
	done
	echo "synchronized $(timeout 5 timedatectl show -P NTPSynchronized 2>/dev/null)"
	machine_time
}

machine_time() {
	echo "time $(date +%s)"
}

# machine_programs NAME...: prints those that are not installed.
machine_programs() {
	for program; do
		command -v "$program" >/dev/null || echo "missing $program"
	done
}

# machine_pacing: prints whether unibus-pace.service has what it needs.
machine_pacing() {
	if [ ! -x /usr/sbin/nft ]; then
		echo "pacing no-nft"
	elif ! /usr/sbin/nft --check 'table inet unibus_check { set s { type ipv4_addr; flags dynamic, timeout; timeout 1s; };
		chain c { update @s { ip saddr limit rate over 1/second } counter; }; }' >/dev/null 2>&1; then
		echo "pacing no-kernel"
	elif ! systemctl --quiet is-active unibus-pace.path; then
		echo "pacing no-unit"
	elif systemctl --quiet is-failed unibus-pace.service; then
		echo "pacing failed"
	else
		echo "pacing ready"
	fi
}

# machine_listen PORT...: accepts and closes connections until this shell ends. Only with a listener
# does an open port differ from one that a firewall rejects.
machine_listen() {
	listeners=
	trap 'kill $listeners 2>/dev/null || true; wait' EXIT
	trap exit HUP PIPE
	command -v systemd-socket-activate >/dev/null
	for port; do
		systemd-socket-activate --accept --listen "$port" true </dev/null >/dev/null 2>&1 &
		listeners="$listeners $!"
	done
	# A laptop may vanish without closing its connection. The timeout of uutils would not pass on the signal above.
	# shellcheck disable=SC2086 # a list
	(sleep 120 && kill $listeners) </dev/null >/dev/null 2>&1 &
	listeners="$listeners $!"
	tries=0
	for port; do
		until grep -qs ":$(printf %04X "$port") [0:]* 0A " /proc/net/tcp /proc/net/tcp6; do
			tries=$((tries + 1))
			[ "$tries" -lt 200 ] || exit 1
			sleep 0.05
		done
	done
	printf '\nlistening\n'
}

# machine_reach HOST/PORT...: prints the ports that accept a connection, and those that refuse it.
machine_reach() {
	for target; do
		(
			# shellcheck disable=SC2016 # for bash
			said=$(LC_ALL=C timeout 5 bash -c 'exec 3<>"/dev/tcp/$0" && echo accepted' "$target" 2>&1) || true
			case $said in
			*accepted) echo "$target accepted" ;;
			*"Connection refused") echo "$target refused" ;;
			esac
		) &
	done
	wait
}
