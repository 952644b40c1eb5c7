#!/usr/bin/env bash
# usage: check.sh DIR
# Looks into the packages in DIR: what is where, with which mode and owner; that
# the .deb installs, upgrades and removes cleanly into an empty root; that the
# scripts start nothing and restart no node. Tells SKIP for what this machine lacks.
# make elsewhere tries the packages of a release on a booted system.
set -euo pipefail

dir=$(cd "$1" && pwd)
cd "$(dirname "$0")"
bad=0
fail() {
	echo "package: $*" >&2
	bad=1
}

# Path, mode and owner of every file that a node needs, as deploy stage has them.
want='/usr/bin/unibusctl 755
/usr/sbin/unibus-membership 755
/usr/sbin/unibus-authcallout 755
/usr/lib/unibus/nats-server 755
/usr/lib/systemd/system/unibus.target 644
/usr/lib/systemd/system/unibus-nats.service 644
/usr/lib/systemd/system/unibus-authcallout.service 644
/usr/lib/systemd/system/unibus-membership.service 644
/usr/lib/systemd/system/unibus-authcallout.service.d/zzzz-keys.conf 644
/usr/lib/systemd/system/unibus-membership.service.d/zzzz-keys.conf 644
/usr/lib/systemd/system/unibus-backup.service.d/zzzz-keys.conf 644
/usr/lib/systemd/system/unibus-store.service 644
/usr/lib/systemd/system/unibus-local.service 644
/usr/lib/systemd/system/unibus-clock.service 644
/usr/lib/systemd/system/unibus-halt.service 644
/usr/lib/systemd/system/unibus-halt.path 644
/usr/lib/systemd/system/unibus-pace.service 644
/usr/lib/systemd/system/unibus-pace.path 644
/usr/lib/systemd/system/unibus-log.socket 644
/usr/lib/systemd/system/unibus-log@.service 644
/usr/lib/systemd/system/unibus-backup.service 644
/usr/lib/systemd/system/unibus-forward@.service 644
/usr/lib/systemd/system/unibus-call@.service 644
/usr/lib/systemd/system/unibus-proxy@.service 644
/usr/lib/systemd/system/unibus-backup.timer 644
/usr/lib/systemd/system/unibus-backup-state.service 644
/usr/lib/systemd/system/unibus-backup-state.service.d/zzzz-keys.conf 644
/usr/lib/systemd/system/unibus-backup-state.timer 644
/usr/lib/systemd/system/unibus-backup@.service 644
/usr/lib/systemd/system/unibus-backup@.service.d/zzzz-keys.conf 644
/usr/lib/systemd/system/unibus-backup@.timer 644
/usr/lib/sysusers.d/unibus.conf 644
/usr/lib/tmpfiles.d/unibus.conf 644
/usr/share/unibus/dropins/nats-limits.conf 644
/usr/share/unibus/monitoring/unibus.rules.yml 644
/usr/share/unibus/monitoring/grafana/cluster.json 644
/usr/share/unibus/monitoring/link-runbooks.sh 755
/usr/share/unibus/haproxy/haproxy.cfg 644
/usr/share/unibus/hooks/github.tmpl 644
/usr/share/bash-completion/completions/unibusctl 644
/usr/share/fish/vendor_completions.d/unibusctl.fish 644
/usr/share/man/man1/unibusctl.1.gz 644
/usr/share/man/man8/unibus-membership.8.gz 644
/usr/share/man/man8/unibus-authcallout.8.gz 644
/usr/share/doc/unibus/operate/install.md 644
/usr/share/doc/unibus/copyright 644
/etc/unibus/nats/conf.d/local.conf 640'

# The files of the client package outside /usr/share.
want_client='/usr/bin/unibusctl
/usr/lib/systemd/system/unibus-call@.service
/usr/lib/systemd/system/unibus-forward@.service
/usr/lib/systemd/system/unibus-proxy@.service
/usr/lib/sysusers.d/unibusctl.conf
/usr/lib/tmpfiles.d/unibusctl.conf'

# The scripts only query systemd, and restart pagers and forwarders. What they print, such as numbered steps, is advice.
scripts() {
	local said
	if said=$(grep -hvE '^\s*(echo|printf) |"[1-9]\. ' "$@" |
		grep -oE '(systemctl( --quiet)? +[a-z-]+( "[$]unit")?|deb-systemd|invoke-rc\.d|(^|\s)service +unibus)' |
		grep -vE '^systemctl( --quiet)? +(daemon-reload|is-active|list-units|try-restart "[$]unit")$'); then
		fail "a script says: $said"
	fi
}
scripts ./preinstall.sh ./postinstall.sh ./preremove.sh ./postremove.sh

if command -v dpkg >/dev/null; then
	older=
	for version in a62de10 v1.2.0-rc.1 v1.2.0-rc.1-3-gabc1234 v1.2.0 v1.2.0-5-gabc1234 v1.3.0; do
		newer=$(./version.sh "$version" 1798000000)
		[[ -z $older ]] || dpkg --compare-versions "$older" lt "$newer" || fail "$newer does not replace $older"
		older=$newer
	done
fi

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

deb=$(ls "$dir"/unibus_*.deb) client=$(ls "$dir"/unibusctl_*.deb)
if command -v dpkg-deb >/dev/null; then
	mkdir "$root/deb"
	dpkg-deb -x "$deb" "$root/deb"
	while read -r path mode; do
		if [[ ! -f $root/deb$path ]]; then
			fail "the .deb has no $path"
		elif [[ $(stat -c %a "$root/deb$path") != "$mode" ]]; then
			fail "$path of the .deb has mode $(stat -c %a "$root/deb$path"), not $mode"
		fi
	done <<<"$want"
	[[ -f $root/deb/usr/share/zsh/vendor-completions/_unibusctl ]] || fail "the .deb has no completion for zsh"
	# dpkg asks about, and never replaces, what was edited of these.
	[[ $(dpkg-deb -I "$deb" conffiles) == /etc/unibus/nats/conf.d/local.conf ]] || fail "conffiles: $(dpkg-deb -I "$deb" conffiles)"
	dpkg-deb -e "$deb" "$root/control"
	scripts "$root"/control/{preinst,postinst,prerm,postrm}
	! grep -rlE 'SU[A-Z2-7]{56}|PRIVATE KEY' "$root/deb/etc" "$root/deb/usr/share/unibus" || fail "a seed or key is in the .deb"
	for file in "$deb" "$client"; do
		! dpkg-deb -f "$file" Depends Recommends | grep ssh-server || fail "${file##*/} makes apt install an SSH server"
	done
	for module in nats-io/nats-server/v2 nats-io/nats.go coreos/go-oidc/v3; do
		grep -qE "^github.com/$module@.*: LICENSE$" "$root/deb/usr/share/doc/unibus/copyright" || fail "the .deb lacks the licence of $module"
	done
	has=$(dpkg-deb --fsys-tarfile "$client" | tar -t | sed -n 's|^\.\(/.*[^/]\)$|\1|p' | LC_ALL=C sort)
	[[ $(grep -v '^/usr/share/' <<<"$has") == "$want_client" ]] || fail "the client's .deb has: $(grep -v '^/usr/share/' <<<"$has")"
	grep -qx /usr/share/doc/unibusctl/copyright <<<"$has" || fail "the client's .deb has no licences"
else
	echo "SKIP package: there is no dpkg-deb to look into the .deb with"
fi

# Installed, upgraded and removed in an empty root, by dpkg itself.
if [[ $(id -u) == 0 ]] && command -v dpkg >/dev/null && command -v systemd-sysusers >/dev/null && command -v systemd-tmpfiles >/dev/null; then
	at=$root/installed
	mkdir -p "$at"/var/lib/dpkg/{info,updates,triggers} "$at"/{etc,run,tmp}
	touch "$at"/var/lib/dpkg/{status,available}
	run() { dpkg --root="$at" --force-depends --force-script-chrootless --log=/dev/null "$@" >"$root/log" 2>&1 || fail "dpkg $1: $(tail -n 3 "$root/log")"; }
	run -i "$deb"
	printf '# mine\n' >>"$at/etc/unibus/nats/conf.d/local.conf"
	run -i "$deb"
	grep -qx '# mine' "$at/etc/unibus/nats/conf.d/local.conf" || fail "an upgrade replaced local.conf"
	owner() { awk -F: -v id="$2" '$3 == id { name = $1 } END { print id ? name : "root" }' "$at/etc/$1"; }
	while read -r path mode group; do
		is="$(stat -c %a "$at$path") $(owner group "$(stat -c %g "$at$path")")"
		[[ $is == "$mode $group" ]] || fail "installed, $path is $is, not $mode $group"
	done <<-END
		/etc/unibus 755 root
		/etc/unibus/nats 750 unibus-nats
		/etc/unibus/nats/conf.d 750 unibus-nats
		/etc/unibus/nats/conf.d/local.conf 640 unibus-nats
		/etc/unibus/tls 755 root
		/etc/unibus/creds 700 root
		/etc/unibus/disk 755 unibus-nats
		/var/lib/unibus 700 unibus-nats
		/var/lib/unibus-forward 700 unibus-forward
	END
	for user in unibus-nats unibus-authcallout unibus-membership; do
		grep -q "^$user:" "$at/etc/passwd" || fail "there is no user $user"
	done
	grep -q '^unibus-forward:.*:/var/lib/unibus-forward:' "$at/etc/passwd" || fail "a forward has no home for its profile"
	[[ ! -e $at/etc/systemd ]] || fail "installing has enabled something: $(find "$at/etc/systemd")"
	mkdir -p "$at/var/lib/unibus/jetstream"
	run -r unibus
	run -i "$deb"
	run -P unibus
	[[ $(tail -n 1 "$at/etc/unibus/nats/conf.d/local.conf") == '# mine' ]] || fail "a purge took local.conf away"
	[[ $(ls "$at/etc/unibus/nats/conf.d") == local.conf ]] || fail "a purge left $(ls "$at/etc/unibus/nats/conf.d")"
	[[ -d $at/var/lib/unibus/jetstream ]] || fail "a purge took the store away"
	[[ ! -e $at/usr/sbin/unibus-membership ]] || fail "a purge left a program"
	run -i "$client"
	[[ -x $at/usr/bin/unibusctl ]] || fail "the client package brings no unibusctl"
else
	echo "SKIP package: only root with dpkg and systemd can try to install it"
fi

rpm=$(ls "$dir"/unibus-*.rpm)
if command -v rpm >/dev/null; then
	list=$(rpm -qp --qf '[%{FILENAMES} %{FILEMODES:octal} %{FILEFLAGS:fflags}\n]' "$rpm" 2>/dev/null)
	while read -r path mode; do
		grep -qE "^$path 100$mode( |\$)" <<<"$list" || fail "the .rpm has no $path with mode $mode"
	done <<<"$want"
	grep -q '^/usr/share/zsh/site-functions/_unibusctl ' <<<"$list" || fail "the .rpm has no completion for zsh"
	# c and n: an edited file stays, the new one lies beside it.
	grep -q '^/etc/unibus/nats/conf.d/local.conf 100640 cn$' <<<"$list" || fail "local.conf of the .rpm: $(grep local.conf <<<"$list")"
	rpm -qp --scripts "$rpm" >"$root/rpm" 2>/dev/null
	scripts "$root/rpm"
	! rpm -qp --requires --recommends "$rpm" 2>/dev/null | grep ssh-server || fail "the .rpm makes dnf install an SSH server"
	has=$(rpm -qpl "$dir"/unibusctl-*.rpm 2>/dev/null | grep -v '^/usr/share/' | LC_ALL=C sort)
	[[ $has == "$want_client" ]] || fail "the client's .rpm has: $has"
else
	echo "SKIP package: there is no rpm to look into the .rpm with (Debian: apt-get install rpm)"
fi
exit "$bad"
