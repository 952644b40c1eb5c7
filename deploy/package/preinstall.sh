#!/bin/sh
# Refuses to replace the programs of a running cluster whose data this release can't serve, and
# notes the units that run. It runs before any file is replaced.
set -e

[ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ] || exit 0
case ${1:-} in abort-*) exit 0 ;; esac # dpkg undoes an upgrade to another version

# is_too_old STORE: true if a store has data below storage format version 12. If it is encrypted, the
# installed service tells: only one that reads version 12 has this field. unibusctl's store_level makes the same test.
is_too_old() {
	users=$1/jetstream/CTRL/streams/KV_UNIBUS_users/meta.inf
	[ -f "$users" ] || return 1
	if grep -qaF KV_UNIBUS_users "$users"; then
		level=$(sed -n 's/.*"unibus-layout": *"\([0-9]*\)".*/\1/p' "$users")
		[ "${level:-5}" -lt 12 ]
	else
		[ -f /usr/sbin/unibus-membership ] && ! grep -qaF 'json:"key_disabled,' /usr/sbin/unibus-membership
	fi
}

# refuse STEP...: prints how to convert the data, and fails.
refuse() {
	echo "unibus: this release needs storage format version 12 or later, and the running cluster's data is older." >&2
	echo "unibus: nothing was installed. To convert the data, during which no client can connect:" >&2
	printf 'unibus: %s\n' "$@" "To avoid the downtime, upgrade to rc.8 first, and finish that upgrade with its own unibusctl." >&2
	exit 1
}

store=$(sed -n 's/^JETSTREAM_DIR: *"\(.*\)"$/\1/p' /etc/unibus/nats/node.conf 2>/dev/null || true)
if systemctl --quiet is-active unibus.target unibus-nats.service && is_too_old "$store"; then
	refuse "1. Copy the data, which is your only way back. First, as root on every node: systemctl stop unibus.target unibus-nats" \
		"2. Then, on every node: (umask 077; tar -cf ~/unibus-data.tar --exclude=unibus-backup /etc/unibus /var/lib/unibus*)" \
		"3. Install this package on the nodes and your workstation. There, run: unibusctl deploy stage --yes" \
		"4. Start this release: unibusctl deploy start --yes" \
		"5. Convert the data: unibusctl --direct cluster convert"
fi
for store in /var/lib/unibus-local/n?/state/jetstream; do
	if systemctl --quiet is-active unibus-local.service && is_too_old "$store"; then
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
