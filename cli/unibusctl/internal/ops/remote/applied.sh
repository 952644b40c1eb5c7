# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# What a node knows about the changes that were applied to it: see package applied.

# applied_record: prints the node's name and its record.
applied_record() {
	echo "node ${is:-}"
	[ ! -f "$etc/applied.json" ] || echo "record $(base64 -w0 <"$etc/applied.json")"
}

# applied_state: prints the record, and how the node differs from it. It changes nothing.
applied_state() {
	applied_record
	[ ! -f "$etc/revision" ] || echo "revision $(cat "$etc/revision")"
	store_level
	join_state
	[ -f "$base/installed" ] || return 0
	interrupted=$base/backups/$(cat "$base/unfinished" 2>/dev/null || echo none)/entries
	# shellcheck disable=SC2046 # paths have no spaces
	sums $(cut -d' ' -f2 "$base/installed") | grep -vxFf "$base/installed" | while read -r _ path; do
		[ "$path" != "$etc/nats/conf.d/local.conf" ] || continue # the operator's own, although a stage may have created it
		grep -qsxF -e "kept $path" -e "absent $path" "$interrupted" || echo "drifted $path"
	done
}

# users_stream: prints a text with the configuration of the users stream, or nothing if that is unknown. It
# prefers the store, because the cluster may be down. The package's preinstall.sh makes the same test.
users_stream() {
	users=$(storedir)/jetstream/CTRL/streams/KV_UNIBUS_users/meta.inf
	[ -f "$users" ] || return 0
	! grep -aF -e KV_UNIBUS_users -e unibus-layout "$users" || return 0
	# Only its server can read an encrypted store.
	port=$(sed -n 's/^http: *".*:\([0-9]*\)"$/\1/p' "$etc/nats/node.conf" 2>/dev/null)
	# shellcheck disable=SC2016 # for bash
	timeout 10 bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0" && printf "GET $1 HTTP/1.0\r\n\r\n" >&3 && cat <&3' \
		"$port" '/jsz?acc=CTRL&streams=true&config=true' 2>/dev/null || true
}

# store_level: prints the level of the data. The build before the first release recorded none.
store_level() {
	[ -f "$etc/nats/node.conf" ] || return 0
	users_stream | sed -n -e 's/.*"unibus-layout": *"\([0-9]*\)".*/level \1/p' -e 's/.*KV_UNIBUS_users.*/level 5/p' | sort -k 2n | tail -n 1
}

marks_in() { LC_ALL=C grep -aoF -e "$2" "$1" | sort -u | tr '\n' ' '; }

# program_marks BACKUP MARKS PATH...: prints which lines of MARKS each program contains. With a
# BACKUP it examines the programs that a rollback would restore.
program_marks() {
	to=$1
	marks=$2
	shift 2
	for path; do
		file=$path
		[ -z "$to" ] || file=$base/backups/$(since | sed -n "s|^kept \(.*\) $path\$|\1|p")/tree$path
		[ ! -f "$file" ] || echo "marks $path $(remembered marks_in "$file" "$marks")"
	done
	[ -n "$to" ] || echo "version $(/usr/bin/unibusctl --version 2>/dev/null | cut -d' ' -f2)"
	[ -n "$to" ] || echo "server $(/usr/lib/unibus/nats-server --version 2>/dev/null)"
}

# applied_save RECORD: stores the record. Backups copy it off the site.
applied_save() {
	(umask 027 && printf %s "$1" | base64 -d >"$etc/applied.json.new") || fault "the record of this change cannot be written"
	chgrp unibus-backup "$etc/applied.json.new" 2>/dev/null || true # the group comes with the first stage
	sync "$etc/applied.json.new"
	mv -f "$etc/applied.json.new" "$etc/applied.json"
}

# applied_reached REVISION: tells the membership service which revision this node has.
applied_reached() {
	(umask 022 && echo "$1" >"$etc/revision.new")
	mv -f "$etc/revision.new" "$etc/revision"
}

# note_installed PATH...: notes the checksums of files that are as unibusctl wants them. Neither an
# older unibusctl nor an editor does that, so their changes show.
note_installed() {
	mkdir -p "$base"
	{
		sums "$@"
		cat "$base/installed" 2>/dev/null || true
	} | (umask 077 && LC_ALL=C sort -s -u -k 2 >"$base/installed.new") && mv -f "$base/installed.new" "$base/installed"
}

# trial NAME CONTENT...: tries the server's configuration with these files in place of its own, in a
# copy. It prints the digest, and whether a reload can get there.
trial() {
	copy=$(mktemp -d)
	trap 'rm -rf "$copy"' EXIT
	cp -RL "$etc/nats" "$copy/"
	while [ $# -gt 0 ]; do
		printf %s "$2" | base64 -d >"$copy/$1"
		shift 2
	done
	if ! said=$(/usr/lib/unibus/nats-server -t -c "$copy/nats/nats-server.conf" 2>&1); then
		printf 'invalid %s\n' "$(printf '%s\n' "$said" | tail -n 1 | sed "s|$copy|$etc|g")"
		return
	fi
	echo "config $(echo "$said" | grep -o '[0-9a-f]\{64\}' | head -n 1)"
	said=$(/usr/lib/unibus/nats-server -t -c "$etc/nats/nats-server.conf" --test_reload "$copy/nats/nats-server.conf" 2>&1) ||
		[ $? != 3 ] || printf 'restart %s\n' "$(printf '%s\n' "$said" | sed -e 's/^nats-server: //' -e 's/: old=.*//' -e q)" # values may be secrets
}

# mark_due NAME...: notes that the present process of a unit needs a restart, which not every change
# lets one see afterwards. NAME is the unit, perhaps with a dot and a reason.
mark_due() {
	(umask 077 && mkdir -p "$volatile/due")
	for name; do
		systemctl show -P InvocationID "${name%.*}.service" >"$volatile/due/$name"
	done
}

# unmark_due NAME: removes a mark of mark_due.
unmark_due() {
	rm -f "$volatile/due/$1"
}

# due: prints the marks that still hold, and the report.
due() {
	for mark in "$volatile"/due/*; do
		name=${mark##*/}
		[ ! -f "$mark" ] || [ "$(cat "$mark")" != "$(systemctl show -P InvocationID "${name%.*}.service")" ] || echo "due $name"
	done
	[ ! -e /run/unibus-units ] || echo "packaged units" # see deploy/package
	report
}
