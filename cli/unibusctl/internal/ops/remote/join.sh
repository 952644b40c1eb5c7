# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# These functions bring a new machine into a running cluster.

# join_state: prints whether the node has data, starts at boot, and is still joining.
join_state() {
	stored
	! systemctl --quiet is-enabled unibus.target 2>/dev/null || echo "enabled yes"
	[ ! -f "$base/joining" ] || echo "joining $(cat "$base/joining")"
}

# join_begin NODE: notes that this machine takes the place of NODE, which may be its own name.
# After an interruption, only this tells it from the machine that was to be replaced.
join_begin() {
	(umask 077 && mkdir -p "$base")
	echo "$1" >"$base/joining"
	sync "$base/joining" "$base"
}

join_end() { rm -f "$base/joining"; }

# join_list PATTERN...: prints checksum, size and path of each file that matches.
join_list() {
	# shellcheck disable=SC2048,SC2086 # the patterns are to be expanded
	sums $* | while read -r checksum path; do
		echo "listed $checksum $(stat -L -c %s "$path") $path"
	done
}

# retire: stops a node that moves to another machine, also for later boots. Its data stay.
retire() {
	systemctl disable --quiet unibus.target || fault "unibus.target cannot be disabled"
	touch "$base/retired" || true # a full disk is a reason to move
	sync
	for unit in unibus-halt.path unibus-membership unibus-authcallout unibus-nats unibus.target; do
		systemctl stop "$unit" || fault "$unit did not stop"
	done
}

# refuse_if_retired FUNCTION: keeps an outdated inventory or login from starting a node a second time.
refuse_if_retired() {
	case $1 in probe | join_state | streams | retire) return 0 ;; esac
	[ ! -e "$base/retired" ] || systemctl --quiet is-enabled unibus.target ||
		fault "cluster replace --move has stopped the node on this machine: finish that command, or get the new inventory"
}
