# shellcheck shell=bash
# shellcheck disable=SC2154 # elsewhere.sh has the variables
# A booted Debian without Go and without a network, on the base system of make fleet. It has the
# release in /srv/release, and the users ann and bob with empty homes.

base=${FLEET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/unibus-fleet}/bookworm-1

# has_base: says SKIP and fails if this machine cannot run such a system.
has_base() {
	((EUID == 0)) && [[ -d $base ]] && command -v systemd-nspawn >/dev/null && return
	echo "SKIP elsewhere: ${FUNCNAME[1]#try_} needs root, and the system of make fleet-base"
	return 1
}

# make_disk NAME: makes a root directory above the base system, and puts its path into root.
make_disk() {
	local dir=$work/$1
	root=$dir/root
	mkdir -p "$dir"/{upper,tmp,root}
	chmod 755 "$dir/upper"
	mount -t overlay overlay -o "lowerdir=$base,upperdir=$dir/upper,workdir=$dir/tmp" "$root" 2>/dev/null || cp -a "$base/." "$root"
	at_exit "umount ${root@Q}"
}

boot() {
	make_disk "$1"
	od -An -N16 -tx1 /dev/urandom | tr -d ' \n' >"$root/etc/machine-id"
	echo 'APT::Get::Assume-Yes "true";' >"$root/etc/apt/apt.conf.d/yes"
	for user in ann bob; do chroot "$root" useradd --create-home --skel /dev/null "$user"; done
	chroot "$root" systemctl -q mask systemd-networkd systemd-resolved systemd-timesyncd ssh 2>/dev/null || true
	systemd-nspawn -q -D "$root" --machine="ue$$-$1" --register=no --keep-unit --private-network --bind-ro="$release:/srv/release" \
		--boot </dev/null >"$work/$1.console" 2>&1 &
	nspawn=$!
	at_exit power_off
	within 90 as_root 'systemctl is-active multi-user.target'
	! as_root 'command -v go unibusctl' || fail "the system is not empty"
}

# leader: prints the first process of the system. Killing it ends all others.
leader() { cut -d' ' -f1 <"/proc/$nspawn/task/$nspawn/children"; }

power_off() {
	[[ -n $nspawn ]] || return 0
	kill -KILL "$(leader)" || kill -KILL "$nspawn" # it may not have a child yet
	wait "$nspawn" || true
	nspawn=
}

# enter COMMAND...: runs it in the system. Before nspawn has changed the root, that would be this machine.
enter() {
	local pid
	pid=$(leader) && grep -qsx systemd "/proc/$pid/comm" || return
	nsenter -t "$pid" -m -u -i -n -p -r -w env -i PATH=/usr/sbin:/usr/bin "$@" </dev/null
}

as_root() { enter bash -ec "cd /srv/release; $1"; }
as_user() { enter runuser -u "$1" -- env PATH="${user_path:-}/usr/bin" bash -ec "cd; $2"; }
as_ann() { as_user ann "$1"; }
as_bob() { as_user bob "$1"; }
