# shellcheck shell=bash
# shellcheck disable=SC2154,SC2034 # fleet.sh has the variables, and scenarios use those of this file
# Another site for backups, for scenarios that source this file: a WebDAV server with a password, on the
# operator's machine. It ends with the machines.

rclone=$(command -v rclone) || skip "there is no rclone: make fleet installs it"
# shellcheck disable=SC2016 # the node expands it
offsite_command='rclone --config rclone.conf rcat offsite:$UNIBUS_BACKUP_NAME'

# other_site [PORT PASSWORD]: starts the server, which stores its files in $work/offsite. $work/rclone.conf logs in to it.
# shellcheck disable=SC2120 # most scenarios use the defaults
other_site() {
	local port=${1:-8080} password=${2:-offsite-password}
	mkdir -p "$work/offsite"
	operator "$rclone" --config /dev/null serve webdav "$work/offsite" --addr "10.77.0.9:$port" --dir-cache-time 0 \
		--user unibus --pass "$password" >"$work/offsite-$port.log" 2>&1 &
	offsite_login "$password" "$port" >"$work/rclone.conf"
	within 20 operator curl -sSf --noproxy '*' -u "unibus:$password" "http://10.77.0.9:$port/"
}

# offsite_login PASSWORD [PORT]: prints a configuration of rclone.
offsite_login() {
	printf '[offsite]\ntype = webdav\nurl = http://10.77.0.9:%s\nuser = unibus\npass = %s\n' "${2:-8080}" "$("$rclone" obscure "$1")"
}

# install_rclone N...: does what apt-get would do on machines that reach a mirror.
install_rclone() {
	local n
	for n; do install -m 755 "$rclone" "$work/n$n/root/usr/bin/rclone"; done
}
