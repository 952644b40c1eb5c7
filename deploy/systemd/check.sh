#!/usr/bin/env bash
# usage: check.sh
# Checks the units with the tools of systemd: verify must report nothing, the
# exposure of each service must be at most 1.5, and all users and owners must be
# valid. Prints SKIP if there is no systemd-analyze.
set -euo pipefail

cd "$(dirname "$0")"
limit=15 # tenths

if ! command -v systemd-analyze >/dev/null; then
	echo "SKIP units: there is no systemd-analyze (Debian: apt-get install systemd)"
	exit 0
fi

# verify looks for the programs and for other units in this directory, because
# this machine may have neither.
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
units=$root/usr/lib/systemd/system
mkdir -p "$units" "$root"/{bin,etc/unibus,usr/bin,usr/sbin,usr/lib/unibus,usr/lib/sysusers.d,usr/lib/tmpfiles.d}
cp -r ./*.service ./*.service.d ./*.target ./*.timer ./*.path ./*.socket "$units"
cp sysusers.d/*.conf "$root/usr/lib/sysusers.d"
cp tmpfiles.d/*.conf "$root/usr/lib/tmpfiles.d"
for d in /usr/lib/systemd/system /lib/systemd/system; do
	cp -n "$d"/*.{target,slice} "$d"/systemd-journald* "$units" 2>/dev/null || true
done
touch "$root"/etc/unibus/{authcallout,membership,node,backup-state}.env
for program in bin/sh usr/bin/journalctl usr/bin/unibusctl usr/sbin/unibus-authcallout usr/sbin/unibus-membership usr/lib/unibus/nats-server usr/lib/systemd/systemd-journald; do
	mkdir -p "$(dirname "$root/$program")"
	printf '#!/bin/sh\n' >"$root/$program"
	chmod 755 "$root/$program"
done

bad=0
verify() {
	local out
	# verify exits with 0 after an unknown directive, so its output counts too.
	out=$(systemd-analyze verify --man=no --recursive-errors=no --root="$root" "$@" 2>&1) || bad=1
	if [[ -n $out ]]; then
		echo "$out" >&2
		bad=1
	fi
}
verify "$units"/unibus*.{service,target,timer,path,socket}
if grep -HE '^[[:space:]]*MemoryDenyWriteExecute' "$units"/unibus-{forward,call}@*.service; then
	echo "these units run commands in any language, and node and java die with it" >&2
	bad=1
fi

# It runs a command of the operator's next to a key of the node, so it gets no weaker sandbox.
sandbox() { sed -n '/^NoNewPrivileges=/,$p' "$1"; }
for unit in unibus-backup-state.service unibus-backup@.service; do
	diff <(sandbox unibus-backup.service) <(sandbox "$unit") >&2 ||
		{ echo "$unit and unibus-backup.service differ in their sandbox" >&2; bad=1; }
done

# Without this section enable says so, ends with 0, and nothing starts after a boot.
while read -r unit; do
	file=$units/${unit/@*/@.service}
	[[ -e $file ]] || file=$unit
	grep -q '^\[Install\]' "$file" || { echo "docs enable $unit, which has no [Install]" >&2; bad=1; }
done < <(grep -rhoP '^systemctl enable (--now )?\Kunibus[^ ]+' ../../docs)

# Copy each drop-in to the place that its first lines name.
for dropin in dropins/*.conf; do
	grep -oE '/etc/systemd/system/unibus-[a-z]+\.service\.d' "$dropin" | sort -u | while read -r unit; do
		at=$units/$(basename "$unit")
		mkdir -p "$at"
		cp "$dropin" "$at/"
	done
done
verify "$units"/unibus*.service

for unit in "$units"/unibus*.service; do
	if ! out=$(systemd-analyze security --offline=yes --threshold=$limit --root="$root" --no-pager "$unit" 2>&1); then
		echo "$out" >&2
		bad=1
	fi
	echo "units: $(grep -o 'Overall exposure.*[0-9.]* [A-Z]*' <<<"$out")"
done

systemd-sysusers --dry-run --root="$root" "$root"/usr/lib/sysusers.d/*.conf >/dev/null 2>&1 ||
	{ echo "sysusers.d: systemd-sysusers refuses it" >&2; bad=1; }
# systemd-tmpfiles has no dry run. So make the users, and run it in the root.
if [[ $(id -u) == 0 ]]; then
	systemd-sysusers --root="$root" "$root"/usr/lib/sysusers.d/*.conf 2>/dev/null || bad=1
	out=$(systemd-tmpfiles --create --root="$root" "$root"/usr/lib/tmpfiles.d/*.conf 2>&1) || bad=1
	[[ -z $out ]] || { echo "$out" >&2; bad=1; }
else
	echo "SKIP tmpfiles: only root can give files away"
fi
exit "$bad"
