# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# The lock that keeps two runs of unibusctl apart: see lock.go. The file holder has the token of the last
# run that took it, and who that was. The file renewed exists until that run releases it.

# The time since the boot, which no correction of the clock moves.
uptime_seconds() { cut -d. -f1 /proc/uptime; }

# lock_take TOKEN SECONDS HOLDER: takes the lock, unless another run has renewed it in the last SECONDS.
lock_take() {
	(umask 077 && mkdir -p "$volatile")
	exec 8>"$volatile/calls"
	# The last call of a killed run may still be at work.
	flock -n 8 || busy=yes
	renewed=$(cat "$volatile/renewed" 2>/dev/null) || true
	if [ -n "${busy:-}" ] || { [ -n "$renewed" ] && [ $(($(uptime_seconds) - renewed)) -lt "$2" ]; }; then
		echo "renewed ${renewed:-never}"
		echo "holder $(cut -d' ' -f2- "$volatile/holder" 2>/dev/null)"
		return
	fi
	printf '%s %s\n' "$1" "$3" >"$volatile/holder"
	uptime_seconds >"$volatile/renewed"
}

# lock_check TOKEN: precedes each call of a run that has taken the lock. It stops a run that has
# slept for so long that another has taken over. After a reboot, only the other nodes have the lock.
lock_check() {
	[ -f "$volatile/holder" ] || return 0
	exec 8>"$volatile/calls"
	flock -s 8
	read -r held holder <"$volatile/holder"
	[ "$held" = "$1" ] || fault "this run was silent for too long, and another has taken over: $holder"
}

lock_renew() { [ ! -f "$volatile/renewed" ] || uptime_seconds >"$volatile/renewed"; }

lock_release() { rm -f "$volatile/renewed"; }
