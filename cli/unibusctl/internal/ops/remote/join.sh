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
	# shellcheck disable=SC2048 # the patterns are to be expanded
	for path in $*; do
		[ ! -f "$path" ] || echo "listed $(sum "$path") $(stat -L -c %s "$path") $path"
	done
}
