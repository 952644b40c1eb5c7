#!/bin/sh
# Sets up users and owners, and tells systemd about the units. Nothing is enabled or started.
# Running pagers and forwarders are restarted, because no rollout reaches them. A node is not:
# a package that restarts it, installed on three nodes at once, ends the quorum.
set -e
package=unibus # build.sh sets it

root=${DPKG_ROOT:-}
if [ "$package" = unibus ]; then
	rm -f "$root/etc/unibus/nats/conf.d/local.conf.kept" # of a package that was removed: see postremove.sh
fi
later() { echo "unibus: $1 does not work here: run it again before a unit starts" >&2; } # a container may have no /proc
if command -v systemd-sysusers >/dev/null; then
	systemd-sysusers ${root:+"--root=$root"} "$package.conf" || later "systemd-sysusers $package.conf"
fi
if command -v systemd-tmpfiles >/dev/null; then
	systemd-tmpfiles ${root:+"--root=$root"} --create "$package.conf" || later "systemd-tmpfiles --create $package.conf"
fi
[ -z "$root" ] && [ -d /run/systemd/system ] || exit 0
case ${1:-} in abort-*) exit 0 ;; esac # dpkg undoes a removal that was refused, so no program has changed

systemctl daemon-reload
for unit in $(systemctl list-units --plain --no-legend --state=active 'unibus-call@*' 'unibus-forward@*' | cut -d' ' -f1); do
	if systemctl try-restart "$unit"; then
		printf 'unibus: restarted %s\n' "$unit"
	else
		printf "unibus: %s did not restart: systemctl status '%s'\n" "$unit" "$unit" >&2
	fi
done
# A restart of a proxy disconnects its programs, so the operator chooses the time.
for unit in $(systemctl list-units --plain --no-legend --state=active 'unibus-proxy@*' | cut -d' ' -f1); do
	printf "unibus: a proxy still runs the old program: systemctl restart '%s'\n" "$unit"
done
[ "$package" = unibus ] || exit 0

if systemctl --quiet is-active unibus-local.service; then
	echo "unibus: the local cluster still runs the old programs: systemctl restart unibus-local"
fi
verb=restart # an upgrade does not find changed units
if sha256sum --status -c /run/unibus-units 2>/dev/null; then
	verb=upgrade
	rm /run/unibus-units
fi
if systemctl --quiet is-active unibus-nats.service; then
	echo "unibus: the node still runs the old programs: unibusctl cluster apply --programs; or, after a deploy stage: unibusctl cluster rollout $verb"
else
	rm -f /run/unibus-units
fi
