# shellcheck shell=sh
# The declared backups of a node. node.sh explains how these functions are called.

backup_template=/usr/lib/systemd/system/unibus-backup@.timer

# backup_timers [start]: makes the timers of a running node follow the declaration. Their
# condition keeps them from starting without one.
backup_timers() {
	[ -f "$backup_template" ] && systemctl --quiet is-active unibus.target || return 0
	systemctl "${1:-restart}" unibus-backup@full.timer unibus-backup@state.timer ||
		fault "the timers of backups did not start: systemctl status 'unibus-backup@*'"
}

# backup_sandbox: lets backups write where their share is mounted, if the declared place is a
# directory. It names /mnt for /mnt/backups: systemd looks at the path before each start, so a
# share that hangs would stop the backups on the node too.
backup_sandbox() {
	dropin=/etc/systemd/system/unibus-backup@.service.d/place.conf
	mounts=$(sed -En 's,^  "place": "(/(mnt|media|srv))[/"].*,\1,p' /etc/unibus/backup.json 2>/dev/null) || true
	if [ -z "$mounts" ]; then
		rm -f "$dropin"
		return
	fi
	(
		umask 022
		mkdir -p "${dropin%/*}"
		printf '%s\n' '# unibusctl writes this file for BACKUP_PLACE.' '[Service]' "ReadWritePaths=-$mounts" >"$dropin"
	)
}

# backup_start JOB: starts a backup, which goes on if the connection breaks.
backup_start() {
	[ -s /etc/unibus/backup.json ] || fault "it has no declaration of backups yet: unibusctl cluster apply"
	backup_timers start
	systemctl start --no-block "unibus-backup@$1.service"
}

# backup_wait JOB: waits for up to a minute, and prints the job's result if it has ended, and otherwise its latest line.
backup_wait() {
	unit=unibus-backup@$1.service
	for _ in $(seq 240); do
		if [ -n "$(systemctl show -P Job "$unit")" ]; then
			sleep 0.25
			continue
		fi
		result=$(systemctl show -P Result "$unit")
		echo "result $result"
		[ "$result" != success ] || return 0
		journalctl --sync
		journalctl -q -n 50 -o cat -u "$unit" --since "$(systemctl show --timestamp=utc -P InactiveExitTimestamp "$unit")" |
			sed -n 's/^unibusctl: /error /p' | tail -n 1
		systemctl reset-failed "$unit"
		return 0
	done
	echo "progress $(journalctl -q -o cat -u "$unit" --since=-1min | tail -n 1)"
}

# backup_newest BYTES: prints the path, the size and the first bytes of the newest backup.
# Root reads no file that another user could replace with a link.
backup_newest() {
	for file in /var/lib/unibus-backup/declared/unibus-*Z.backup; do :; done
	[ -f "$file" ] || fault "it has no complete backup"
	echo "path $file"
	echo "size $(stat -c %s "$file")"
	echo "head $(runuser -u unibus-backup -- head -c "$1" "$file" | base64 -w0)"
}

# backup_files COMMAND [NAME CONTENT]...: runs a command as the user of backups, in a directory with
# these files. Its output is the whole answer. An empty machine does not have that user yet.
backup_files() {
	line=$1
	shift
	user=unibus-backup
	id "$user" >/dev/null 2>&1 || user=nobody
	umask 077
	dir=$(mktemp -d /run/unibus-place.XXXXXX)
	trap 'rm -rf "$dir"' EXIT
	trap 'exit 1' HUP PIPE TERM
	while [ $# -gt 0 ]; do
		echo "$2" | base64 -d >"$dir/$1"
		shift 2
	done
	chown -R "$user" "$dir"
	cd "$dir" || exit
	runuser -u "$user" -- env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME="$dir" sh -c "$line"
	exit
}
