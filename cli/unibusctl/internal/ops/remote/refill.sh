# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# These functions keep the good copies of the data safe during a repair: see package resync.

# store_verify SINCE [STREAM]: takes one step in verifying the store's checksums. It changes only what the check
# of the store remembers.
store_verify() {
	since=$1
	shift
	code=0
	said=$(runuser -u unibus-nats -- /usr/sbin/unibus-membership store verify --since "$since" "$@" 2>&1) || code=$?
	case $code in
	0) printf '%s\n' "$said" | grep -aE '^(since|read|done|damaged|unchecked) ' ;;
	64) printf 'done true\nunchecked it runs an earlier release\n' ;;
	*) fault "cannot verify the store: $(printf '%s\n' "$said" | tail -n 1)" ;;
	esac
}

find_store() {
	store=$(storedir)
	[ -n "$store" ] || fault "nats/node.conf names no JETSTREAM_DIR"
}

# store_usage: describes the store and its disk, and says whether a refill has kept an earlier store.
store_usage() {
	find_store
	machine_disk store "$store/jetstream"
	[ ! -e "$store/damaged" ] && [ ! -e "$store/before-refill" ] || echo "kept yes"
}

# keep_old_store: moves the store that empty has taken out of service to those of earlier refills.
keep_old_store() {
	[ -e "$store/damaged" ] || return 0
	(umask 077 && mkdir -p "$store/before-refill")
	mv -T "$store/damaged" "$(mktemp -d "$store/before-refill/$(date -u +%Y%m%dT%H%M%SZ).XXX")"
}

# empty: starts the server without a store, and keeps the old one. It renames the whole store, so the
# server never starts with half of it. The check before the start looks for the old one under the name damaged.
empty() {
	digest
	mkdir -p "$base"
	lock
	find_store
	for unit in unibus-membership unibus-authcallout unibus-nats; do
		systemctl stop "$unit.service" || fault "$unit did not stop"
	done
	keep_old_store # of an interrupted run
	[ ! -e "$store/jetstream" ] || mv "$store/jetstream" "$store/damaged"
	systemctl start unibus-nats.service unibus-authcallout.service unibus-membership.service ||
		fault "a unit did not start: journalctl -u 'unibus-*'"
	keep_old_store
	report
}

# delete_old_stores: deletes the stores that empty has kept.
delete_old_stores() {
	find_store
	rm -rf "$store/damaged" "$store/before-refill"
}
