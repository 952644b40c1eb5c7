# shellcheck shell=bash
# shellcheck disable=SC2154 # elsewhere.sh has the variables
# The packages: the first message, and upgrades and removals while units run.

# The last release that had a single package.
single=3126b621

# make_single: makes the packages of that release, with its own description and scripts, in $work/single.
# Today's programs stand in for its own; make fleet with FLEET_FROM upgrades from those.
make_single() {
	[[ ! -d $work/single ]] || return 0
	git cat-file -e "$single" 2>/dev/null || { echo "SKIP elsewhere: the history lacks $single"; return 1; }
	mkdir -p "$work/single/tree"
	git archive "$single" | tar -x -C "$work/single/tree"
	quietly env SOURCE_DATE_EPOCH=1798000000 "$work/single/tree/deploy/package/build.sh" "$bin" "$work/single" "$single" "$bin/tools/nfpm"
}

# pulls_in DEB: prints the packages that apt would install with it on an empty Debian.
pulls_in() {
	apt-get -s -o Dir::State::status=/dev/null -o APT::Install-Recommends=true install "$1" 2>/dev/null | awk '$1 == "Inst" { print $2 }'
}

try_deb() {
	has_base || return 0
	local full client
	full=$(documented operate/install.md 'apt-get install ./unibus_') client=$(documented operate/install.md 'apt-get install ./unibusctl_')
	boot deb
	start_clock
	quietly as_root "$full"
	quietly as_ann 'unibusctl local up'
	first_message as_ann as_bob
	print_clock 'from the .deb'

	start_workers
	upgrade_restarts "${full/install/install --reinstall}"
	refuses 'systemctl disable --now unibus-call@ops.service unibus-forward@ops.service' as_root 'apt-get remove unibus'
	workers_run
	echo "an upgrade restarts the pager and the forwarder, and a removal is refused while they run"

	# Ann's cluster goes on, although its programs are gone.
	upgrade_restarts "dpkg -i unibusctl_*_$arch.deb"
	! as_root 'ls -d /usr/sbin/unibus-* /usr/lib/unibus/* /usr/lib/systemd/system/unibus-{nats,local}.service 2>/dev/null' | grep . ||
		fail "the client package has left a server"
	refuses 'systemctl disable --now' as_root 'apt-get remove unibusctl'
	upgrade_restarts "dpkg -i unibus_*_$arch.deb"
	quietly as_root 'systemctl stop unibus-call@ops unibus-forward@ops'
	quietly as_ann 'unibusctl local down'
	echo "each package takes the place of the other"

	quietly as_root 'systemctl start unibus-local'
	quietly as_root "${full/install/install --reinstall}"
	said 'systemctl restart unibus-local'
	refuses 'systemctl disable --now unibus-local' as_root 'apt-get remove unibus'
	quietly as_root 'systemctl stop unibus-local; apt-get purge unibus; ls /var/lib/unibus-local/* /var/lib/unibus-forward/ops/*'
	echo "an upgrade names unibus-local, and a purge keeps its data"

	if make_single; then upgrade_from_single "$full" "$client"; fi
	power_off
}

# start_workers: runs a forwarder and a pager for the room ops as units, with the steps of their guides.
start_workers() {
	quietly as_root "cp -r ~bob/.config/unibus/bob /var/lib/unibus-forward/ops
		chown -R unibus-forward: /var/lib/unibus-forward/ops
		mkdir /etc/unibus/forward /etc/unibus/call
		printf '%s\n' UNIBUS_PROFILE=/var/lib/unibus-forward/ops 'FLAGS=--from now' \"COMMAND='cat >>/var/lib/unibus-forward/ops/got'\" >/etc/unibus/forward/ops.env
		echo COMMAND=true >/etc/unibus/call/ops.env
		systemctl start unibus-forward@ops unibus-call@ops"
	workers_run
}

# workers_run: a new message must be forwarded, and both units must run the installed program.
workers_run() {
	local text=message-$((++messages)) unit
	within 60 as_root "runuser -u ann -- unibusctl pub ops $text; grep $text /var/lib/unibus-forward/ops/got"
	for unit in unibus-forward@ops unibus-call@ops; do
		within 10 as_root "test /proc/\$(systemctl show -P MainPID $unit)/exe -ef /usr/bin/unibusctl ||
			{ systemctl status $unit; false; }"
	done
}
messages=0

upgrade_restarts() {
	quietly as_root "$1"
	said 'restarted unibus-call@ops.service'
	said 'restarted unibus-forward@ops.service'
	workers_run
}

# upgrade_from_single FULL CLIENT: each of the two commands must work on a system with the single package.
upgrade_from_single() {
	local file old='apt-get install --allow-downgrades /var/tmp/unibus_*.deb' conf=/etc/unibus/nats/conf.d/local.conf
	cp "$work"/single/*.deb "$root/var/tmp/"
	quietly as_root "rm -rf /etc/unibus; $old; echo '# mine' >>$conf; $1; grep -x '# mine' $conf
		dpkg --verify unibus | (! grep -v -e $conf -e /usr/share/)"
	quietly as_root "$old; $2; test ! -e /usr/sbin/unibus-membership; apt-get purge unibus; grep -x '# mine' $conf; unibusctl version"
	said "unibusctl $version"
	echo "apt upgrades the package of $single to either package"

	if grep -qx openssh-server <<<"$(pulls_in "$work"/single/*.deb)"; then
		for file in "$release"/*_"$arch".deb; do
			pulls_in "$file" >"$work/said"
			said ca-certificates
			! grep ssh-server "$work/said" || fail "${file##*/} pulls in an SSH server"
		done
		echo "unlike that package, neither pulls in an SSH server"
	else
		echo "SKIP elsewhere: apt has no lists here to say what a package pulls in"
	fi
}

# rpm runs the scripts inside the root. It knows nothing of Debian's packages there, so it cannot check dependencies on them.
try_rpm() {
	has_base || return 0
	command -v rpm >/dev/null || { echo "SKIP elsewhere: there is no rpm"; return; }
	make_single || return 0
	make_disk rpm
	local rpm=(rpm --root "$root" --dbpath /var/lib/rpm) conf=$root/etc/unibus/nats/conf.d/local.conf full client
	local signed=("${rpm[@]}" --define '_pkgverify_level signature')
	full=$(ls "$release"/unibus-*."$(uname -m)".rpm) client=$(ls "$release"/unibusctl-*."$(uname -m)".rpm)

	quietly "${rpm[@]}" -i --nodeps "$work"/single/*.rpm
	echo '# mine' >>"$conf"
	refuses NOKEY "${signed[@]}" -U --nodeps "$full"
	quietly "${rpm[@]}" --import "$release/RPM-GPG-KEY-unibus"
	quietly "${signed[@]}" -U --nodeps "$full"
	[[ $("${rpm[@]}" -q unibus) == "$(rpm -qp "$full" 2>/dev/null)" ]] || fail "installed is $("${rpm[@]}" -q unibus)"
	quietly chroot "$root" unibusctl version
	said "unibusctl $version"
	grep -qx '# mine' "$conf" || fail "the upgrade has replaced local.conf"

	refuses 'unibus conflicts with unibusctl' "${signed[@]}" -i "$client"
	quietly "${rpm[@]}" -e unibus
	grep -qx '# mine' "$conf" || fail "the removal has taken local.conf away"
	quietly "${signed[@]}" -i --nodeps "$client"
	quietly chroot "$root" unibusctl version
	[[ ! -e $root/usr/sbin/unibus-membership ]] || fail "the client package has a server"
	quietly "${rpm[@]}" -e unibusctl
	echo "rpm, demanding signatures, upgrades the package of $single, and installs the client package in its place"
}
