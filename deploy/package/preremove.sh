#!/bin/sh
# Refuses to remove the programs of a unit that runs. For a removal dpkg says remove and rpm
# says 0; an upgrade is neither.
set -e
package=unibus # build.sh sets it

case ${1:-} in remove | 0) ;; *) exit 0 ;; esac
[ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ] || exit 0

# refuse UNITS PATTERN...: fails if a unit matches. UNITS is what to stop then; empty means those that match.
refuse() {
	stop=$1
	shift
	# One that is stopping still writes. Whoever stops a target does not wait for its units.
	running=$(systemctl list-units --plain --no-legend --state=active,activating,reloading,deactivating "$@" |
		cut -d' ' -f1 | paste -sd' ' -)
	if [ -n "$running" ]; then
		printf 'unibus: still running: %s\nunibus: stop with: systemctl disable --now %s\n' "$running" "${stop:-$running}" >&2
		exit 1
	fi
}

if [ "$package" = unibus ]; then
	refuse 'unibus.target unibus-nats' unibus-membership.service unibus-authcallout.service unibus-nats.service
	refuse '' unibus-local.service
fi
# Pagers, forwarders and proxies go on if one package takes the place of the other. dpkg says so, and rpm
# has already installed the other one.
if [ "${2:-}" = in-favour ] || { [ "$1" = 0 ] && [ -e /usr/lib/sysusers.d/unibus.conf ] && [ -e /usr/lib/sysusers.d/unibusctl.conf ]; }; then
	exit 0
fi
refuse '' 'unibus-call@*' 'unibus-forward@*' 'unibus-proxy@*'
