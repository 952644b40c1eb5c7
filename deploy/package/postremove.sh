#!/bin/sh
# The configuration in /etc/unibus and the store in /var/lib/unibus stay, also
# when the package is purged. Only local.conf comes from the package, and a purge
# deletes it, although it is the operator's: a second name keeps its content.
set -e
package=unibus # build.sh sets it

mine=${DPKG_ROOT:-}/etc/unibus/nats/conf.d/local.conf
if [ "$package" = unibus ]; then
	case ${1:-} in
	remove) [ ! -e "$mine" ] || ln -f "$mine" "$mine.kept" ;;
	purge) [ ! -e "$mine.kept" ] || mv "$mine.kept" "$mine" ;;
	0) [ ! -e "$mine.rpmsave" ] || mv "$mine.rpmsave" "$mine" ;; # rpm has renamed an edited one
	esac
fi
if [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
