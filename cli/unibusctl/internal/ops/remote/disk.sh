# shellcheck shell=sh
# These functions are about a store whose disk is missing or was exchanged.

# disk_show: prints why the server must not start on the files that it finds, or nothing.
disk_show() {
	said=$(runuser -u unibus-nats -- /usr/sbin/unibus-membership store show-disk 2>&1) ||
		fault "cannot look at the disk: $(printf '%s\n' "$said" | tail -n 1)"
	[ -z "$said" ] || printf '%s\n' "$said" | sed 's/^/disk /'
}

# disk_accept: lets the server start on the files that it finds, and starts it unless the node is stopped.
disk_accept() {
	said=$(runuser -u unibus-nats -- /usr/sbin/unibus-membership store accept-disk 2>&1) || fault "$(printf '%s\n' "$said" | tail -n 1)"
	systemctl --quiet is-active unibus.target || return 0
	systemctl start unibus-nats.service || fault "nats-server does not start: journalctl -u unibus-nats; is its former disk still in /etc/fstab?"
}
