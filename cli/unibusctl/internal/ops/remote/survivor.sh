# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# These functions replace two lost nodes beside the third, the survivor: see package survivor.

# store_state: prints what the node's store holds, which units run, and the number of the server's routes.
store_state() {
	stored
	for dir in "$data_dir"/jetstream/jetstream/*/streams/*; do
		[ -d "$dir" ] || continue
		echo "streams yes"
		break
	done
	[ ! -e "$data_dir-membership/newest.json" ] || echo "checkpoint yes"
	! systemctl --quiet is-active unibus.target || echo "target active"
	! systemctl --quiet is-active unibus-nats.service || echo "server active"
	[ ! -f "$etc/nats/conf.d/secrets.conf" ] || echo "routes $(grep -c '^ *"nats-route://' "$etc/nats/conf.d/secrets.conf")"
}

# survivor_state: prints the record of an unfinished replacement, and whether the store has been copied.
survivor_state() {
	[ ! -f "$base/survivor" ] || echo "record $(base64 -w0 <"$base/survivor")"
	# The copy may finish between these two lines. In the other order, it would then look as if it had failed.
	! systemctl --quiet is-active unibus-copy.service || echo "copying yes"
	[ ! -e "$data_copy" ] || echo "copied $(stat -c %Z "$data_copy")"
}

# survivor_disks: describes the disks of the store and of its copy.
survivor_disks() {
	machine_disk store "$data_dir"
	machine_disk copy "$data_copy.part"
}

# survivor_save RECORD: stores the record of the survivor's streams.
survivor_save() {
	(umask 077 && mkdir -p "$base" && printf %s "$1" | base64 -d >"$base/survivor.new") || fault "$base/survivor cannot be written"
	sync "$base/survivor.new"
	mv -f "$base/survivor.new" "$base/survivor"
	sync "$base"
}

survivor_finish() { rm -f "$base/survivor"; }

# survivor_stop: stops the services before the server, and prints the server's exit code or signal.
survivor_stop() {
	digest
	for unit in unibus-halt.path unibus-membership unibus-authcallout unibus-nats unibus.target; do
		systemctl stop "$unit" || fault "$unit did not stop"
	done
	echo "exit $(systemctl show -P ExecMainStatus unibus-nats.service)"
}

# survivor_copy: begins to copy the store, unless there is a copy already. That can take longer than an
# ssh call, so it runs as a unit. Starting the server cancels it, because the copy would be inconsistent.
survivor_copy() {
	[ ! -e "$data_copy" ] || return 0
	part=$data_copy.part
	systemd-run --quiet --collect --unit=unibus-copy.service \
		--property=Conflicts=unibus-nats.service --property=Before=unibus-nats.service \
		sh -c "rm -rf $part && mkdir -m 700 $part && cp -a $data_dir/. $part && sync && mv -T $part $data_copy && sync" ||
		fault "the copy of the store did not start"
}

# survivor_discard_part: deletes what a failed copy has written, which may have filled the disk.
survivor_discard_part() { rm -rf "$data_copy.part"; }

# survivor_start: starts the units without waiting, because the check of a large store takes minutes.
survivor_start() {
	systemctl start --no-block unibus.target unibus-nats.service unibus-authcallout.service unibus-membership.service ||
		fault "a unit did not start: journalctl -u 'unibus-*'"
}

# forget_store: deletes what the membership service of an empty node remembers of a lost disk, which may
# be ahead of the survivor.
forget_store() {
	[ -z "$(stored)" ] || fault "the node has started meanwhile"
	rm -rf "$data_dir"-membership/*
	sync
}
