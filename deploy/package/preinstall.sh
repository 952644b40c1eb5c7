#!/bin/sh
# Refuses to replace the programs of a running cluster whose data this release can't serve, and
# notes the units that run. It runs before any file is replaced.
set -e

[ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ] || exit 0
case ${1:-} in abort-*) exit 0 ;; esac # dpkg undoes an upgrade to another version

# users_stream STORE NODE_CONF: prints a text with the configuration of a node's users stream, or nothing if that
# is unknown. unibusctl's applied.sh makes the same test.
users_stream() {
	users=$1/jetstream/CTRL/streams/KV_UNIBUS_users/meta.inf
	[ -f "$users" ] || return 0
	! grep -aF KV_UNIBUS_users "$users" || return 0
	# Only its server can read an encrypted store.
	port=$(sed -n 's/^http: *".*:\([0-9]*\)"$/\1/p' "$2" 2>/dev/null)
	# shellcheck disable=SC2016 # for bash
	timeout 10 bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0" && printf "GET $1 HTTP/1.0\r\n\r\n" >&3 && cat <&3' \
		"$port" '/jsz?acc=CTRL&streams=true&config=true' 2>/dev/null || true
}

# is_too_old STORE NODE_CONF: true if a node has data below storage format version 12. The build before the first
# release recorded no version.
is_too_old() {
	level=$(users_stream "$@" | sed -n -e 's/.*"unibus-layout": *"\([0-9]*\)".*/\1/p' -e 's/.*KV_UNIBUS_users.*/5/p' | sort -n | tail -n 1)
	[ "${level:-12}" -lt 12 ]
}

# refuse STEP...: prints how to convert the data, and fails.
refuse() {
	echo "unibus: this release needs storage format version 12 or later, and the running cluster's data is older." >&2
	echo "unibus: nothing was installed. To convert the data, during which no client can connect:" >&2
	printf 'unibus: %s\n' "$@" "To avoid the downtime, upgrade to rc.8 first, and finish that upgrade with its own unibusctl." >&2
	exit 1
}

store=$(sed -n 's/^JETSTREAM_DIR: *"\(.*\)"$/\1/p' /etc/unibus/nats/node.conf 2>/dev/null || true)
if systemctl --quiet is-active unibus.target unibus-nats.service && is_too_old "$store" /etc/unibus/nats/node.conf; then
	refuse "1. Copy the data, which is your only way back. First, as root on every node: systemctl stop unibus.target unibus-nats" \
		"2. Then, on every node: (umask 077; tar -cf ~/unibus-data.tar --exclude=unibus-backup /etc/unibus /var/lib/unibus*)" \
		"3. Install this package on the nodes and your workstation. There, run: unibusctl deploy stage --yes" \
		"4. Start this release: unibusctl deploy start --yes" \
		"5. Convert the data: unibusctl --direct cluster convert"
fi
for node in /var/lib/unibus-local/n?; do
	if systemctl --quiet is-active unibus-local.service && is_too_old "$node/state/jetstream" "$node/etc/nats/node.conf"; then
		refuse "1. Copy the data, which is your only way back. First: systemctl stop unibus-local" \
			"2. Then: cp -a /var/lib/unibus-local /var/lib/unibus-local.old" \
			"3. Install this package, and start it: systemctl start unibus-local" \
			"4. Convert the data: sudo -u unibus-local unibusctl --direct cluster convert"
	fi
done

# postinstall.sh sees from this note whether the units have changed. A note of an earlier upgrade
# stays, because those units may still run.
if [ ! -e /run/unibus-units ]; then
	cd /usr/lib/systemd/system
	find "$PWD" -path '*/unibus-[anm]*.service*' -type f -exec sha256sum {} + >/run/unibus-units
fi
