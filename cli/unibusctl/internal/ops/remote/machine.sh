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
	echo "time $(date +%s%3N)"
}

# machine_reach HOST/PORT...: prints each port to which packets get through. Before the
# installation nothing listens, so a refusal counts.
machine_reach() {
	for target; do
		(
			# shellcheck disable=SC2016 # for bash
			said=$(LC_ALL=C timeout 5 bash -c 'exec 3<>"/dev/tcp/$0" && echo accepted' "$target" 2>&1) || true
			case $said in *accepted | *"Connection refused") echo "reaches $target" ;; esac
		) &
	done
	wait
}
