# shellcheck shell=sh
# shellcheck disable=SC2154 # node.sh has the variables
# Functions for rolling out an edit of nats.conf, which a node has as conf.d/common.conf.

# settings_loaded DIGEST: prints the common.conf of the configuration with this digest, if a backup
# shows that the file has been replaced since.
settings_loaded() {
	found=
	for dir in "$base"/backups/*; do
		! grep -qsF "unibus_config: \"$1\"" "$dir/tree$etc/nats/node.conf" || found=later
		[ "$found" != later ] || [ ! -f "$dir/tree$etc/nats/conf.d/common.conf" ] || found=$dir/tree$etc/nats/conf.d/common.conf
	done
	case $found in /*) echo "settings $(base64 -w0 <"$found")" ;; esac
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
