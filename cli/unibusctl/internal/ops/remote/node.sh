#!/bin/sh
# This part of unibusctl runs on a node, as root. ssh passes it to sh on the
# standard input, and unibusctl appends a call of main. The answers are lines on
# stdout; a line "fault ..." gives the reason of a failure. The script uses only
# plain sh and what GNU coreutils and uutils have in common.
set -eu

base=/var/lib/unibus-deploy
incoming=$base/incoming
volatile=$(echo "$base" | sed 's|^/var/lib/|/run/|') # also works on a full disk
self=/etc/unibus/node.env
etc=${self%/*}
data_dir=/var/lib/unibus
# shellcheck disable=SC2034 # for survivor.sh
data_copy=/var/tmp/unibus-copy

fault() {
	printf 'fault %s\n' "$*"
	exit 1
}

sum() { sha256sum <"$1" | cut -d' ' -f1; }

# remembered FUNCTION FILE [ARGUMENT]: prints what the function prints. It calls it again only after
# a write to the file or a boot, because reading all programs takes seconds. No program can set a ctime.
remembered() {
	memo=$volatile/remembered/$1$2
	stamp="$(stat -L -c '%d %i %s %z' "$2") ${3:-}="
	known=$(cat "$memo" 2>/dev/null) || true
	if [ "${known#"$stamp"}" = "$known" ]; then
		known=$stamp$("$@")
		(umask 077 && mkdir -p "${memo%/*}" && printf %s "$known" >"$memo.$$" && mv -f "$memo.$$" "$memo") 2>/dev/null || true
	fi
	printf '%s\n' "${known#"$stamp"}"
}

# sums PATH...: prints the checksum and the path of each of these files that exists.
sums() {
	small=
	for path; do
		[ -f "$path" ] || continue
		case $path in
		*/usr/bin/* | */usr/sbin/* | */usr/lib/unibus/*) echo "$(remembered sum "$path") $path" ;;
		*) small="$small $path" ;;
		esac
	done
	# shellcheck disable=SC2086 # paths have no spaces
	[ -z "$small" ] || sha256sum $small | tr -s ' '
}

storedir() { sed -n 's/^JETSTREAM_DIR: *"\(.*\)"$/\1/p' "$etc/nats/node.conf"; }

# probe PATH...: prints the state of the node and of these files. It changes
# nothing.
probe() {
	echo "arch $(uname -m)"
	echo "now $(date +%s)"
	echo "machine $(cat /etc/machine-id 2>/dev/null || echo unknown)"
	for program in gzip sha256sum systemctl systemd-sysusers systemd-tmpfiles flock; do
		command -v "$program" >/dev/null || echo "missing $program"
	done
	[ ! -e "$self" ] || sed -n 's/^UNIBUS_NODE=/node /p' "$self"
	[ ! -e "$base/unfinished" ] || echo "unfinished $(cat "$base/unfinished")"
	for path; do
		if [ -f "$path" ]; then
			echo "file $(sum "$path") $(stat -c '%a %U:%G' "$path") $path"
			continue
		fi
		[ ! -e "$path" ] || fault "$path exists, and is not a regular file"
	done
	streams
	# These directories may be on different file systems.
	for dir in /usr /etc /var/lib; do
		echo "free $(df --output=avail -k "$dir" | tail -n 1 | tr -d ' ') $dir"
	done
}

# streams: prints the account and the name of each stream of an application account that
# has files in the store.
streams() {
	[ -f "$etc/nats/node.conf" ] || return 0
	store=$(storedir)
	for dir in "$store"/jetstream/APP_*/streams/*; do
		account=${dir%/streams/*}
		[ ! -d "$dir" ] || printf 'stream %s %s\n' "${account##*/}" "${dir##*/}"
	done
}

# contents PATH...: prints the contents of these files, for a diff.
contents() {
	for path; do
		[ ! -f "$path" ] || echo "content $path $(base64 -w0 <"$path")"
	done
}

# receive [CHECKSUM MODE OWNER PATH CONTENT]...: stores the files that place is to install. With - for
# its content, a file is uploaded afterwards, unless an interrupted run has done that.
receive() {
	umask 077
	mkdir -p "$base/backups" "$incoming"
	echo "tree $incoming/tree"
	: >"$incoming/manifest"
	while [ $# -gt 0 ]; do
		file=$incoming/tree$4
		[ -d "${file%/*}" ] || mkdir -p "${file%/*}"
		if [ "$5" != - ]; then
			printf %s "$5" | base64 -d >"$file"
		elif [ ! -f "$file" ] || [ "$(sum "$file")" != "$1" ]; then
			rm -f "$file" # the upload of a killed run may still write to it
			echo "lacks $4"
		fi
		echo "$1 $2 $3 $4" >>"$incoming/manifest"
		shift 5
	done
}

lock() {
	exec 9>"$base/lock"
	flock -n 9 || fault "another deployment is running on this node"
}

# backup ID PATH...: copies the files that are about to be replaced, each once.
# After an interruption it continues the first backup under its old id. A new
# backup would contain files of the interrupted stage as if they were the old
# ones.
backup() {
	id=$1
	shift
	if [ -e "$base/unfinished" ]; then
		id=$(cat "$base/unfinished")
	else
		mkdir -p "$base/backups/$id"
		[ -z "${renewal:-}" ] || touch "$base/backups/$id/renewal"
		echo "$id" >"$base/unfinished.new"
		mv "$base/unfinished.new" "$base/unfinished"
	fi
	keep=$base/backups/$id
	touch "$keep/entries"
	[ -n "${renewal:-}" ] || rm -f "$keep/renewal" # a stage that continues a renewal is the last stage
	for path; do
		! grep -qxF -e "kept $path" -e "absent $path" "$keep/entries" || continue
		if [ -f "$path" ]; then
			mkdir -p "$keep/tree$(dirname "$path")"
			cp -p "$path" "$keep/tree$path"
			echo "kept $path" >>"$keep/entries"
		else
			echo "absent $path" >>"$keep/entries"
		fi
	done
	sync
	echo "backup $id"
}

finish() {
	# shellcheck disable=SC2046 # paths have no spaces
	note_installed $(cut -d' ' -f2 "$base/backups/$id/entries" 2>/dev/null) || rm -f "$base/installed" # the disk is full
	sync
	touch "$base/backups/$id/done"
	mv "$base/unfinished" "$base/backups/$id/id"
	rm -rf "$incoming"
	# Keep five backups: more are not needed, and each contains seeds. Directories with
	# other names are the operator's.
	find "$base/backups" -mindepth 1 -maxdepth 1 -type d -name '[0-9]*T[0-9]*Z' | sort -r | tail -n +6 | while read -r old; do rm -rf "$old"; done
}

# put MODE OWNER PATH: copies one file beside its target, with its mode and owner.
put() {
	# The umask of root decides nothing: services have to read what is theirs.
	dir=$(dirname "$3")
	(umask 022 && mkdir -p "$dir")
	case $dir in */usr/lib/unibus) chmod 0755 "$dir" ;; esac
	install -m "$1" -o "${2%:*}" -g "${2#*:}" "$incoming/tree$3" "$3.unibus-new"
}

clean() {
	[ ! -f "$incoming/manifest" ] || while read -r _ _ _ path; do rm -f "$path.unibus-new"; done <"$incoming/manifest"
}

# place: installs the files that have arrived. It first checks all of them, then
# makes the backup, then writes every file beside its target. So a full disk or a
# missing user causes an error before a file is replaced. The last step only
# renames.
place() {
	lock
	[ -f "$incoming/manifest" ] || fault "no files have arrived"
	paths=
	while read -r want _ _ path; do
		[ -f "$incoming/tree$path" ] || fault "$path did not arrive"
		[ "$(sum "$incoming/tree$path")" = "$want" ] || fault "$path arrived damaged"
		paths="$paths $path"
	done <"$incoming/manifest"
	trap clean EXIT
	# shellcheck disable=SC2086 # paths have no spaces: unibusctl sees to that
	backup "$1" $paths
	rm -f "$keep/goal" # a rollback now returns to this backup
	# The users must exist before files can belong to them.
	while read -r _ mode owner path; do
		case $path in
		/usr/lib/sysusers.d/* | /usr/lib/tmpfiles.d/*)
			put "$mode" "$owner" "$path"
			mv -f "$path.unibus-new" "$path"
			;;
		esac
	done <"$incoming/manifest"
	systemd-sysusers unibus.conf || fault "systemd-sysusers could not create the users"
	systemd-tmpfiles --create unibus.conf || fault "systemd-tmpfiles could not create the directories"
	while read -r _ mode owner path; do
		case $path in
		/usr/lib/sysusers.d/* | /usr/lib/tmpfiles.d/*) ;;
		*) put "$mode" "$owner" "$path" || fault "$path cannot be written; nothing but users and directories was changed" ;;
		esac
	done <"$incoming/manifest"
	sync
	while read -r _ _ _ path; do
		[ ! -e "$path.unibus-new" ] || mv -f "$path.unibus-new" "$path"
		echo "placed $path"
	done <"$incoming/manifest"
	systemd-tmpfiles --create unibus.conf
	backup_sandbox
	systemctl daemon-reload
	backup_timers
	finish
}

# renew ID: installs certificates like place, and marks the backup. A rollback to it would
# restore certificates that expire soon, so somebody has to name it.
renew() {
	renewal=yes
	place "$1"
}

# settle: finishes an interrupted stage if no file differs any more. It deletes
# the incoming files unread, because they may be old.
settle() {
	lock
	[ -e "$base/unfinished" ] || return 0
	id=$(cat "$base/unfinished")
	finish
}

# newest: prints the backup to which a rollback returns by default.
newest() {
	if [ -e "$base/unfinished" ]; then
		last=$(cat "$base/unfinished")
		cat "$base/backups/$last/goal" 2>/dev/null || echo "$last"
		return
	fi
	for dir in "$base"/backups/*; do
		[ ! -e "$dir/done" ] || last=$(basename "$dir")
	done
	echo "${last:-}"
}

choose() {
	to=${1:-$(newest)}
	[ -n "$to" ] || fault "there is no backup: nothing was staged here"
	[ -f "$base/backups/$to/entries" ] || fault "there is no backup $to, only: $(cd "$base/backups" && echo *)"
	[ -z "$1" ] && [ -e "$base/backups/$to/renewal" ] || return 0
	for dir in "$base"/backups/*; do
		[ -e "$dir/renewal" ] || stage=$(basename "$dir")
	done
	fault "the last change was new certificates: --to $to restores the old ones${stage:+, --to $stage undoes the last stage}"
}

# certificates DIR: whether this backup was made for new certificates, or for their rollback.
certificates() { [ -e "$1/renewal" ] || [ -e "$base/backups/$(cat "$1/goal" 2>/dev/null)/renewal" ]; }

# since: prints "kept" or "absent", the backup and the path of each file that was replaced
# since the backup $to began. Later stages may have replaced more files than that one, and
# the oldest backup of a file has it as it was. Certificates are rolled back by themselves.
# The hashes of the metrics secrets are never put back, because a replaced secret may have leaked.
since() {
	for dir in "$base"/backups/*; do
		[ "${dir##*/}" != "$to" ] || begun=yes
		if [ -z "${begun:-}" ] || [ ! -f "$dir/entries" ]; then continue; fi
		if certificates "$dir"; then kind=renewal; else kind=stage; fi
		[ "${wanted:=$kind}" != "$kind" ] || sed "s|^\([a-z]*\) |\1 ${dir##*/} |" "$dir/entries"
	done | LC_ALL=C sort -u -k 3 | sed '\|^kept .*/tls/metrics-access\.json$|d'
}

# entries ID: prints what a rollback to that backup would do, which units run, and
# the streams and the accounts.conf that would meet. It changes nothing.
entries() {
	choose "$1"
	echo "backup $to"
	since | cut -d' ' -f1,3
	streams
	since | while read -r was from path; do
		[ "$was $path" != "kept $etc/nats/conf.d/accounts.conf" ] ||
			echo "accounts $(base64 -w0 <"$base/backups/$from/tree$path")"
	done
	for unit in nats authcallout membership; do
		! systemctl --quiet is-active "unibus-$unit.service" || echo "runs unibus-$unit"
	done
}

# back TO ID: restores the files as they were before a backup. It keeps the replaced
# files as the next backup, so a rollback can be undone. It also undoes an interrupted stage.
# The file goal in the next backup names TO, so that a repeated rollback continues
# after an interruption, and does not undo itself.
back() {
	lock
	choose "$1"
	files=$(since)
	id=$(cat "$base/unfinished" 2>/dev/null || echo "$2")
	if [ "$to" = "$id" ]; then
		rm -f "$base/backups/$to/goal" # to undo a stage needs no space
	else
		mkdir -p "$base/backups/$id"
		echo "$to" >"$base/backups/$id/goal.new"
		mv "$base/backups/$id/goal.new" "$base/backups/$id/goal"
		# shellcheck disable=SC2046 # as above
		backup "$id" $(echo "$files" | cut -d' ' -f3)
	fi
	echo "$files" | while read -r was from path; do
		[ "$was" != kept ] || cp -p "$base/backups/$from/tree$path" "$path.unibus-new"
	done
	sync
	echo "$files" | while read -r was _ path; do
		case $was in
		kept)
			mv -f "$path.unibus-new" "$path"
			echo "restored $path"
			;;
		absent)
			# systemd would keep these running without their files.
			case $path in */unibus-pace.*) systemctl stop "${path##*/}" 2>/dev/null || true ;; esac
			rm -f "$path"
			echo "removed $path"
			;;
		esac
	done
	backup_sandbox
	systemctl daemon-reload
	backup_timers
	finish
}

# start: starts the units now and at every boot. Running units continue.
start() {
	[ -f /usr/lib/systemd/system/unibus.target ] || fault "nothing is staged on this node"
	[ ! -e "$base/unfinished" ] || fault "a stage was interrupted here: stage again, or roll back"
	systemctl enable --quiet unibus.target
	systemctl start unibus.target unibus-nats.service unibus-authcallout.service unibus-membership.service ||
		fault "a unit did not start: journalctl -u 'unibus-*'"
	report
}

# report: prints a line for each unit, with what has changed on disk since it
# started.
report() {
	[ ! -e "$base/unfinished" ] || echo "unfinished $(cat "$base/unfinished")"
	# After an upgrade has installed this unit, the next start of the auth service activates it.
	[ ! -e /usr/lib/systemd/system/unibus-pace.path ] || systemctl --quiet is-active unibus-pace.path || echo "pacing pending"
	for unit in nats authcallout membership; do
		pid=$(systemctl show -P MainPID "unibus-$unit.service")
		old=no
		if [ "$pid" != 0 ]; then
			# The check compares contents, not times: after a rollback or a new
			# installation of the same package the file is newer, but the same.
			program=$(readlink "/proc/$pid/exe")
			[ "$program" = "${program% (deleted)}" ] || [ "$(sum "/proc/$pid/exe")" = "$(sum "${program% (deleted)}" 2>/dev/null)" ] || old=program
			[ "$old" = no ] || echo "replaced unibus-$unit"
			# The unit may have more variables, from systemctl edit.
			env=/etc/unibus/$unit.env
			has=$(tr '\0' '\n' <"/proc/$pid/environ" 2>/dev/null || true)
			[ ! -f "$env" ] || grep '^[A-Z]' "$env" | (while IFS= read -r line; do
				echo "$has" | grep -qxF -e "$line" || exit 1
			done) || old=environment
			# systemd copies the seeds when a unit starts.
			for loaded in "/run/credentials/unibus-$unit.service"/*; do
				[ ! -f "$loaded" ] || [ "$(sum "$loaded")" = "$(sum "/etc/unibus/creds/$(basename "$loaded")" 2>/dev/null)" ] || old=credentials
			done
		fi
		echo "unit $unit $(systemctl show -P ActiveState "unibus-$unit.service") $old $(systemctl show -P NRestarts "unibus-$unit.service") $(systemctl show -P StatusText "unibus-$unit.service")"
	done
}

# statuses: prints what the two services say about themselves. It fails if one has given up.
statuses() {
	for unit in unibus-authcallout unibus-membership; do
		! systemctl --quiet is-failed "$unit.service" || fault "$unit has failed"
		echo "status $(systemctl show -P StatusText "$unit.service")"
	done
}

# digest: prints the digest of the server's configuration on disk. It fails if the
# server would refuse that configuration.
digest() {
	said=$(/usr/lib/unibus/nats-server -t -c /etc/unibus/nats/nats-server.conf 2>&1) || fault "nats-server refuses the configuration on disk: $(echo "$said" | tail -n 1)"
	echo "config $(echo "$said" | grep -o '[0-9a-f]\{64\}' | head -n 1)"
}

# restart UNIT...: stops the services before the server. systemctl would stop
# several units in any order, and a service needs its server to release its lease.
restart() {
	[ ! -e "$base/unfinished" ] || fault "a stage was interrupted here: stage again, or roll back"
	digest
	for unit in unibus-membership unibus-authcallout unibus-nats; do
		case " $* " in *" $unit "*) systemctl stop "$unit.service" || fault "$unit did not stop" ;; esac
	done
	systemctl start "$@" || fault "did not start: $(journalctl -q -n 1 -o cat -u "$1")"
	[ $# -lt 3 ] || rm -f /run/unibus-units # all units run as they are on disk: see deploy/package
	report
}

# stored: prints the directory of the server's store, if it holds anything.
stored() {
	[ -z "$(ls -A "$data_dir/jetstream/jetstream" 2>/dev/null)" ] || echo "store $data_dir"
}

# store VERB STREAM: changes what the check of the store knows about one replica. Root
# makes no files in a directory that the server's user owns. A program may have chosen the
# name, and echo would interpret the escapes with which an error quotes it.
store() {
	said=$(runuser -u unibus-nats -- /usr/sbin/unibus-membership store "$1" "$2" 2>&1) || fault "$(printf '%s\n' "$said" | tail -n 1)"
}

# replace STREAM: restarts the node, whose check then sets this replica aside.
replace() {
	digest # before the mark, for which the node would restart by itself
	store mark "$1"
	restart unibus-nats unibus-authcallout unibus-membership
}

# reload: the first ExecReload of the unit refuses an invalid configuration. It
# does not notice a valid one that needs a restart.
reload() {
	digest
	systemctl reload unibus-nats.service || fault "nats-server does not reload: $(journalctl -q -n 1 -o cat -u unibus-nats)"
}

# violations SINCE BYTES: prints the last BYTES of the server's lines about faults of
# clients, from a Unix time on. Clients choose parts of them, so each gets a prefix.
violations() {
	journalctl -q -n 0 -u unibus-nats || fault "the journal cannot be read"
	journalctl -q --all -o short-unix --since "@$1" -u unibus-nats |
		LC_ALL=C grep -a -e ' Violation - ' -e 'Slow Consumer Detected' -e 'maximum subscriptions exceeded' -e 'TLS handshake error' -e 'stream ingest rate' |
		tail -c "$2" | LC_ALL=C sed 's/^/log /'
}

# main NODE FUNCTION ARGUMENT...: calls a function, unless this machine is another node
# than the inventory says. Any machine answers probe and applied_record.
#
# The call is inside a function, so sh reads the whole script before it runs
# anything. If the connection breaks earlier, nothing happens. /dev/null keeps the
# called programs from reading the script.
main() {
	node=$1
	shift
	printf '\nbegin\n' # before it, the profile of the login shell may have said something
	is=$(sed -n 's/^UNIBUS_NODE=//p' "$self" 2>/dev/null) || true
	[ "$1" = probe ] || [ "$1" = applied_record ] || [ "${is:-$node}" = "$node" ] ||
		fault "this machine is node $is: correct the address of $node in the inventory"
	refuse_if_retired "$1"
	[ -z "${lock_token:-}" ] || lock_check "$lock_token"
	"$@" </dev/null
	echo end
	exit 0
}
