# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# Functions for rolling out an edit of local.conf or of nats.conf, which a node has as conf.d/common.conf.

# print_settings WORD DIR: prints the content and name of each of the server's files in an etc directory.
print_settings() {
	[ ! -d "$2/nats" ] || find -L "$2/nats" -type f | while IFS= read -r file; do
		printf '%s %s %s\n' "$1" "$(base64 -w0 <"$file")" "${file#"$2/"}"
	done
}

# settings_files DIGEST: prints the server's files. If they aren't the generated configuration with this
# digest, it also prints the files that have been replaced since that one, oldest first.
settings_files() {
	print_settings disk "$etc"
	line="unibus_config: \"$1\""
	! grep -qsF "$line" "$etc/nats/node.conf" || return 0
	first=
	for dir in "$base"/backups/*; do
		! grep -qsF "$line" "$dir/tree$etc/nats/node.conf" || first=$dir
	done
	for dir in "$base"/backups/*; do
		[ "$dir" != "$first" ] || begun=yes
		[ -z "${begun:-}" ] || print_settings replaced "$dir/tree$etc"
	done
}

# settings_previous: prints the common.conf that was replaced most recently, if a backup has one.
settings_previous() {
	found=
	for file in "$base"/backups/*/tree"$etc"/nats/conf.d/common.conf; do
		[ ! -f "$file" ] || found=$file
	done
	[ -z "$found" ] || echo "settings $(base64 -w0 <"$found")"
}

# settings_unwritable PATH...: prints the files that the server could not write. It looks from inside
# the running server's sandbox, so drop-ins count. It prints nothing if it cannot get there.
settings_unwritable() {
	pid=$(systemctl show -P MainPID unibus-nats.service)
	# shellcheck disable=SC2016 # the inner shell expands these
	nsenter -t "$pid" -m setpriv --reuid unibus-nats --regid unibus-nats --init-groups sh -c '
		for path; do
			if [ -e "$path" ]; then [ -w "$path" ] && [ ! -d "$path" ]; else [ -w "$(dirname -- "$path")/." ]; fi ||
				printf "unwritable %s\n" "$path"
		done' sh "$@" 2>/dev/null || true
}

# server_process: prints the time, and an ID of the server's process if it is running.
server_process() {
	echo "now $(date +%s)"
	! systemctl --quiet is-active unibus-nats.service || echo "process $(systemctl show -P InvocationID unibus-nats.service)"
}

# server_errors SINCE: prints the server's last lines other than routine ones, from a Unix time on.
server_errors() {
	journalctl -q -o cat --since "@$1" -u unibus-nats | LC_ALL=C grep -av -e '\[INF\]' -e '\[DBG\]' -e '\[TRC\]' |
		tail -n 200 | LC_ALL=C sed 's/^/log /'
}

# drop_unchanged_backup ID: deletes a backup whose files are all in place again, so that deploy
# rollback undoes the same change on every node.
drop_unchanged_backup() {
	while read -r was path; do
		[ "$was" = kept ] && [ "$(sum "$base/backups/$1/tree$path")" = "$(sum "$path")" ] || return 0
	done <"$base/backups/$1/entries"
	rm -rf "$base/backups/${1:?}"
}
