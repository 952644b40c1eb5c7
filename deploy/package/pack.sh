#!/usr/bin/env bash
# usage: pack.sh DIR NAME...
# Prints a tar archive of the names in DIR, with the time SOURCE_DATE_EPOCH. Nothing in it
# depends on the machine, the user or the umask.
set -euo pipefail

dir=$1
shift
LC_ALL=C tar -C "$dir" --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
	--mode=u=rwX,go=rX,a-s --hard-dereference -c "$@"
