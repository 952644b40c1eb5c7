#!/usr/bin/env bash
# usage: fleet.sh [--keep]
#        fleet.sh --base   only makes the base system
# This test boots three Debian 12 systems under systemd-nspawn, each in its own
# network namespace, and runs the operations of docs/operate on them. It
# reaches them only by ssh. It checks every step, and stops at the first failure.
#
# The systems are like rented machines: each has a firewall, a separate data disk, logins for alice
# and bob beside a shared one, a shell that prints at login, and no rsync.
#
# It needs root, network namespaces and, the first time, a Debian mirror
# (mmdebstrap). If something is missing, it prints SKIP with the reason and exits
# with 0. The systems and their disks are in TMPDIR (default: /var/tmp).
# FLEET_SCENARIO  NAME: run the function scenario of NAME.sh on empty machines. The default, pages,
#              follows the five operator pages; life has the steps by hand; hold keeps the machines for you
# FLEET_FULL   not empty: pages also runs the commands for which .ci/run has no time
# FLEET_FROM   a commit: upgrade from its packages by docs/operate/upgrade.md, under load,
#              go back, finish and remove, instead of a scenario
# FLEET_GROW   not empty: grow a cluster from one machine to three by docs/operate/one-machine.md,
#              instead of a scenario
# FLEET_VERBOSE  not empty: pages and the scenarios about cluster apply print their commands' output
# FLEET_UUTILS  N: that machine has Debian 13, with uutils for its coreutils
# FLEET_BIN    directory with the programs and their packages (default: bin)
# FLEET_CACHE  directory for the base system (default: unibus-fleet in the user's
#              cache directory)
#
# No command is piped into grep -q, which stops reading at a match: SIGPIPE
# would end the command, and fail the pipe.
set -euo pipefail

repo=$(cd "$(dirname "$0")/../.." && pwd)
bin=${FLEET_BIN:-$repo/bin}
cache=${FLEET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/unibus-fleet}
base=$cache/bookworm-1
packages=systemd,systemd-sysv,dbus,openssh-server,rsync,iproute2,ca-certificates,curl,sudo
id=uf$$
work=
pids=()
began=$SECONDS
[[ -n ${FLEET_FROM:-}${FLEET_GROW:-} ]] || FLEET_SCENARIO=${FLEET_SCENARIO:-pages}
# A scenario may change these at its top, before the systems are made.
data_disks=yes
uutils_machine=${FLEET_UUTILS:-}
older_release=${FLEET_FROM:-} # not empty: the systems have rsync and silent logins, which earlier releases need

skip() { echo "SKIP fleet: $*"; exit 0; }
step() { printf '%4d s  %s\n' $((SECONDS - began)) "$*"; }
fail() { echo "FAIL fleet: $*" >&2; exit 1; }

[[ $(uname -s) == Linux && $(id -u) == 0 ]] || skip "only root can boot systems and make network namespaces"
for program in systemd-nspawn mmdebstrap ip nft mkfs.ext4 ssh ssh-keygen; do
	command -v "$program" >/dev/null || skip "there is no $program: make fleet installs it"
done

# cached DIR COMMAND...: runs the command, which must create DIR, unless that exists. Another scenario may want the same
# directory, so this waits for its turn.
cached() {
	local dir=$1
	shift
	mkdir -p "$cache"
	{
		flock 9
		[[ -d $dir ]] || "$@"
	} 9>"$dir.lock"
}

# base_system [SUITE PACKAGE]
base_system() {
	local suite=${1:-bookworm}
	cached "$cache/$suite-1" bootstrap "$suite" "$cache/$suite-1" "$packages${2:+,$2}"
}

# bootstrap SUITE DIR PACKAGES
bootstrap() {
	step "mmdebstrap, once"
	rm -rf "$2.new"
	mmdebstrap --variant=minbase --include="$3" "$1" "$2.new" >"$2.log" 2>&1 || skip "mmdebstrap failed: $(tail -n 1 "$2.log")"
	mv "$2.new" "$2"
}

[[ ${1:-} != --base ]] || { base_system; exit; }

for program in unibusctl unibus-membership unibus-authcallout unibus-load nats-server nats; do
	[[ -x $bin/$program ]] || fail "bin/$program is missing: make build"
done

package=$(find "$bin/package" -name 'unibus_*.deb' 2>/dev/null | head -n 1) || true
needs_package() { [[ -n $package ]] || fail "bin/package has no .deb: make package"; }
[[ -n ${FLEET_SCENARIO:-} ]] || needs_package

cleanup() {
	local status=$?
	if [[ $status != 0 && -n $work ]]; then
		for n in 1 2 3; do
			echo "--- n$n" >&2
			on "$n" "journalctl --no-pager -q -n 15 -u 'unibus-*'" >&2 2>/dev/null || tail -n 5 "$work/n$n.console" >&2 || true
			# While a server is down, the services' errors push its last lines out of the above.
			on "$n" "systemctl -q is-active unibus-nats ||
				systemctl status --no-pager -l -n 30 unibus-nats unibus-halt.path unibus-halt unibus-store" >&2 2>/dev/null || true
		done
	fi
	# Killing the first process of a system ends all others in it.
	for pid in "${pids[@]}"; do kill -KILL "$(leader "$pid")" 2>/dev/null || true; done
	for pid in "${pids[@]}"; do wait "$pid" 2>/dev/null || true; done
	for ns in op n1 n2 n3 n4; do ip netns pids "$id-$ns" 2>/dev/null | xargs -r kill -KILL 2>/dev/null || true; done
	for ns in sw op n1 n2 n3 n4; do ip netns del "$id-$ns" 2>/dev/null || true; done
	cgroups | while read -r group; do find "$group/$id" -depth -type d -delete 2>/dev/null || true; done
	if [[ -n $work ]]; then
		for host in op n1 n2 n3 n4; do umount -R "$work/$host/root" 2>/dev/null || true; done
		if [[ ${keep:-} == yes ]]; then echo "kept: $work"; else rm -rf --one-file-system "$work"; fi
	fi
	exit "$status"
}

# leader PID: prints the first process inside the system that this nspawn runs.
leader() { cut -d' ' -f1 "/proc/$1/task/$1/children" 2>/dev/null || true; }

# within SECONDS COMMAND...: repeats the command until it succeeds. SECONDS is enough for
# an idle machine, and a slow one gets three times as long.
within() {
	local end=$((SECONDS + 3 * $1)) out
	shift
	until out=$("$@" 2>&1); do
		((SECONDS < end)) || { echo "$out" >&2; fail "not in time: $*"; }
		sleep 0.5
	done
}

# timed COMMAND...: runs one step from the inventory to the running cluster, and
# adds its time to spent (milliseconds).
spent=0
timed() {
	local at=${EPOCHREALTIME/[.,]/}
	"$@"
	spent=$((spent + (${EPOCHREALTIME/[.,]/} - at) / 1000))
}

# refuses WANTED COMMAND...: the command must fail, and its output must contain
# WANTED.
refuses() {
	local want=$1 out
	shift
	if out=$("$@" 2>&1); then fail "was not refused: $*"; fi
	grep -qF -- "$want" <<<"$out" || fail "said otherwise, not '$want': $out"
}

operator() { ip netns exec "$id-op" "$@"; }
ctl() { operator env -i PATH="$work/path:$bin:/usr/bin:/bin" HOME="$work" UNIBUS_CA="$work/pki/client-ca.crt" \
	UNIBUS_API_URL="$api" UNIBUS_NATS_URL="$nats" UNIBUS_IDENTITY="$work/admin.nk" UNIBUS_OPS_SEED="$work/secrets/ops.nk" \
	unibusctl "$@"; }
# laptop NAME COMMAND...: runs a command as the operator NAME, in their directory $work/NAME/cluster.
# They have the programs and their ssh configuration, and no setting of unibus.
laptop() {
	local home=$work/$1
	shift
	mkdir -p "$home/cluster"
	operator env -i -C "$home/cluster" PATH="$work/path:$bin:/usr/bin:/bin" HOME="$home" XDG_CONFIG_HOME="$home/.config" "$@"
}
on() { operator ssh -F "$work/ssh_config" -o SetEnv=LC_SILENT=1 "n$1" "$2"; }

# own_login NAME [LINE...]: from now on, the laptop of alice or bob has only their own ssh key, and no alias.
# The lines begin its ssh configuration.
own_login() {
	mkdir -p "$work/$1/.ssh"
	{
		printf '%s\n' "${@:2}"
		sed -n "s|$work/key|$work/key-$1|; /^Host \*/,\$p" "$work/ssh_config"
	} >"$work/$1/.ssh/config"
}

# firewall N [RULE...]: lets in what docs/operate/requirements.md lists, unless one of these rules of nftables decides first.
firewall() {
	ip netns exec "$id-n$1" nft -f - <<-END
		flush ruleset
		table inet firewall {
			chain input {
				type filter hook input priority 0; policy drop
				iif lo accept
				ct state established,related accept
				$(printf '%s\n' "${@:2}")
				tcp dport { 22, 4250, 8470 } accept
				tcp dport 6250 ip saddr { 10.77.0.1-10.77.0.4, 10.88.0.1-10.88.0.4 } accept
			}
		}
	END
}

deploy() {
	local verb=$1
	shift
	local more=()
	case $verb in plan | stage) more=(--secrets "${secrets:-$work/secrets}" --pki "${authorities:-$work/pki}" --bin "$bin") ;; esac
	ctl deploy "$verb" --inventory "$work/nodes.env" --ssh-config "$work/ssh_config" "${more[@]}" "$@"
}

network() {
	ip netns add "$id-sw" 2>/dev/null || skip "this kernel makes no network namespaces here"
	ip netns exec "$id-sw" ip link add br0 type bridge 2>/dev/null || skip "this kernel has no bridges"
	ip netns exec "$id-sw" ip link set br0 up
	local host
	for host in op n1 n2 n3 n4; do
		ip netns add "$id-$host"
		ip -n "$id-sw" link add "$host" type veth peer name host0 netns "$id-$host"
		ip -n "$id-sw" link set "$host" master br0 up
		ip -n "$id-$host" addr add "10.77.0.$([[ $host == op ]] && echo 9 || echo "${host#n}")/24" dev host0
		ip -n "$id-$host" link set host0 up
		ip -n "$id-$host" link set lo up
	done
	# The private network, 10.88.0.N, joins only the nodes.
	ip -n "$id-sw" link add br1 up type bridge
	for host in n1 n2 n3 n4; do
		ip -n "$id-sw" link add "private-$host" type veth peer name host1 netns "$id-$host"
		ip -n "$id-sw" link set "private-$host" master br1 up
		ip -n "$id-$host" addr add "10.88.0.${host#n}/24" dev host1
		ip -n "$id-$host" link set host1 up
	done
}

# disk HOST: makes a root directory of its own above the base system.
disk() {
	local dir=$work/$1
	mkdir -p "$dir"/{upper,tmp,root}
	mount -t overlay overlay -o "lowerdir=$base,upperdir=$dir/upper,workdir=$dir/tmp" "$dir/root" 2>/dev/null ||
		{ cp -a "$base/." "$dir/root" && mount --bind "$dir/root" "$dir/root"; }
}

# data_disk N: mounts an empty file system for the store. A system that is powered off leaves its writes
# with the kernel, so barriers would only cost time.
data_disk() {
	local image=$work/n$1/data.img store=$work/n$1/root/var/lib/unibus
	mkdir "$store"
	truncate -s 40G "$image"
	mkfs.ext4 -q -E lazy_itable_init=1,lazy_journal_init=1 "$image"
	mount -o loop,nobarrier,noinit_itable "$image" "$store" 2>/dev/null && return
	step "no loop device: the data disk of n$1 is a bind mount"
	mkdir "$work/n$1/data"
	mount --bind "$work/n$1/data" "$store"
}

# add_login ROOT USER KEY SHELL: lets the key log in, as root or with sudo.
add_login() {
	local home=/root
	if [[ $2 != root ]]; then
		home=/home/$2
		chroot "$1" useradd -m -s "$4" "$2"
		echo "$2 ALL=(root) NOPASSWD: ALL" >"$1/etc/sudoers.d/$2"
	fi
	(umask 077 && mkdir -p "$1$home/.ssh")
	cp "$3.pub" "$1$home/.ssh/authorized_keys"
	chroot "$1" chown -R "$2:" "$home/.ssh"
	[[ -n $older_release ]] || cat >"$1$home/.bashrc" <<-'END'
		[ -n "$LC_SILENT" ] || { echo 'Authorized use only.' >&2; printf 'Welcome!\nLoad: 0.1'; }
	END
}

use_uutils() {
	local program
	for program in "$1"/usr/lib/cargo/bin/coreutils/*; do
		[[ ! -e $1/usr/bin/${program##*/} ]] || ln -sf "${program#"$1"}" "$1/usr/bin/"
	done
}

# machine N: makes a system with its own disks. The shared key logs in as root, but on the third one as deploy.
machine() {
	local root=$work/n$1/root user
	if [[ $1 == "$uutils_machine" ]]; then
		base_system trixie rust-coreutils
		base=$cache/trixie-1 disk "n$1"
	else
		disk "n$1"
	fi
	[[ -z $data_disks ]] || data_disk "$1"
	[[ -n $older_release ]] || rm "$root/usr/bin/rsync"
	firewall "$1" || skip "this kernel has no nftables"
	echo "n$1" >"$root/etc/hostname"
	echo "10.77.0.$1 n$1" >>"$root/etc/hosts"
	od -An -N16 -tx1 /dev/urandom | tr -d ' \n' >"$root/etc/machine-id"
	rm -f "$root"/etc/ssh/ssh_host_*
	ssh-keygen -q -t ed25519 -N '' -f "$root/etc/ssh/ssh_host_ed25519_key"
	echo "10.77.0.$1 $(cut -d' ' -f1,2 "$root/etc/ssh/ssh_host_ed25519_key.pub")" >>"$work/known_hosts"
	add_login "$root" "$([[ $1 == 3 ]] && echo deploy || echo root)" "$work/key" /bin/sh
	for user in alice bob; do add_login "$root" "$user" "$work/key-$user" /bin/bash; done
	# An older cluster may run on the same host; unibus must not touch it.
	printf '[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n' >"$root/etc/systemd/system/nats-server.service"
	chroot "$root" systemctl -q enable nats-server ssh 2>/dev/null # a newer one warns that /proc is missing
	chroot "$root" systemctl -q mask systemd-networkd systemd-resolved systemd-timesyncd 2>/dev/null || true
	[[ $1 != "$uutils_machine" ]] || use_uutils "$root"
}

# cgroups: prints the directories of this script's control groups in the hierarchies that systemd uses.
cgroups() {
	local unified named
	unified=$(findmnt -fn -t cgroup2 -o TARGET) || true
	named=$(findmnt -fn -t cgroup -O name=systemd -o TARGET) || true
	[[ -z $unified ]] || sed -n "s|^0::|$unified|p" "/proc/$$/cgroup"
	[[ -z $named ]] || sed -n "s|^[0-9]*:name=systemd:|$named|p" "/proc/$$/cgroup"
}

# boot N: each system gets a control group of its own. Otherwise units of the same name share one,
# which the first system to end such a unit removes.
boot() {
	set_links "$1" up
	(
		# A process substitution could stay behind as the first child of nspawn, which leader would take for the system.
		for group in $(cgroups); do
			{ mkdir -p "$group/$id/n$1" && echo "$BASHPID" >"$group/$id/n$1/cgroup.procs"; } || true
		done
		# Without CAP_SYS_TIME, these two calls can only read the state of the clock.
		exec systemd-nspawn -q -D "$work/n$1/root" --machine="$id-n$1" --register=no --keep-unit \
			--network-namespace-path="/run/netns/$id-n$1" --capability=CAP_NET_ADMIN \
			--system-call-filter='adjtimex clock_adjtime' --boot
	) </dev/null >"$work/n$1.console" 2>&1 &
	pids[$1]=$!
}

comes_up() {
	local end=$((SECONDS + 270))
	until on "$1" true 2>/dev/null; do
		((SECONDS < end)) && kill -0 "${pids[$1]}" 2>/dev/null || return 1
		sleep 0.5
	done
}

# set_links N up|down: connects or disconnects a system at the switch, on both networks.
set_links() {
	ip -n "$id-sw" link set "n$1" "$2"
	ip -n "$id-sw" link set "private-n$1" "$2"
}

# power_off N: ends a system as a power cut does. The links go first, because the host's kernel
# would otherwise close the system's connections and so tell its peers.
power_off() {
	set_links "$1" down
	kill_system "$1"
}

# kill_system N: kills all processes of a system. Its peers see their connections close.
kill_system() {
	kill -KILL "$(leader "${pids[$1]}")" 2>/dev/null || true # it may have ended by itself
	wait "${pids[$1]}" 2>/dev/null || true
	unset "pids[$1]"
}

# anew N: replaces a powered-off system by an empty one of the same name.
anew() {
	umount -R "$work/n$1/root" 2>/dev/null || true
	rm -rf --one-file-system "$work/n$1"
	sed -i "/^10\.77\.0\.$1 /d" "$work/known_hosts"
	machine "$1"
	boot "$1"
}

healthy() { on "$1" "curl -sf --cacert /etc/unibus/tls/client-ca.crt https://10.77.0.$1:8470/healthz"; }
unhealthy() { ! healthy "$1"; }
unit_says() { on "$1" "systemctl show -P StatusText unibus-membership" | grep -F -- "$2" >/dev/null; }
units_active() { on "$1" "systemctl is-active unibus-nats unibus-authcallout unibus-membership"; }
# started N UNIT: prints the start time of the unit's process, which changes at a
# restart.
started() { on "$1" "systemctl show -P ExecMainStartTimestampMonotonic $2"; }
# began_all UNIT: prints the start time of the unit's process on each node.
began_all() { for n in 1 2 3; do started "$n" "$1"; done; }
began_everything() { for unit in unibus-nats unibus-authcallout unibus-membership; do began_all "$unit"; done; }

# another_build DIR: copies the programs of a node to DIR, with other bytes in the auth service.
another_build() {
	mkdir "$1"
	cp "$bin"/{unibusctl,unibus-authcallout,unibus-membership,nats-server} "$1"
	echo another build >>"$1/unibus-authcallout"
}

# files_by_hand: makes the inventory and the keys that ctl and deploy use.
files_by_hand() {
	cat >"$work/nodes.env" <<-END
		UNIBUS_CLUSTER=fleet
		ROUTE_NETWORK=private
		NODE_1="n1 ssh=root@10.77.0.1 public=10.77.0.1 private=10.77.0.1"
		NODE_2="n2 ssh=root@10.77.0.2 public=10.77.0.2 private=10.77.0.2"
		NODE_3="n3 ssh=deploy@10.77.0.3 public=10.77.0.3 private=10.77.0.3"
	END
	timed ctl config init --dir "$work/secrets" >/dev/null 2>&1
	timed ctl pki init --dir "$work/pki" --inventory "$work/nodes.env" >/dev/null
}

main() {
	[[ ${1:-} != --keep ]] || keep=yes
	base_system
	work=$(mktemp -d "${TMPDIR:-/var/tmp}/unibus-fleet.XXXXXX")
	trap cleanup EXIT
	trap 'exit 130' INT TERM HUP
	api=https://10.77.0.1:8470,https://10.77.0.2:8470,https://10.77.0.3:8470
	nats=tls://10.77.0.1:4250,tls://10.77.0.2:4250,tls://10.77.0.3:4250
	for key in key key-alice key-bob wrong; do ssh-keygen -q -t ed25519 -N '' -f "$work/$key"; done
	cat >"$work/ssh_config" <<-END
		Host n1
		  HostName 10.77.0.1
		  User root
		Host n2
		  HostName 10.77.0.2
		  User root
		Host n3
		  HostName 10.77.0.3
		  User deploy
		Host n4
		  HostName 10.77.0.4
		  User root
		Host *
		  IdentityFile $work/key
		  IdentitiesOnly yes
		  UserKnownHostsFile $work/known_hosts
		  StrictHostKeyChecking yes
		  LogLevel ERROR
		  # The default costs far more processor time.
		  KexAlgorithms curve25519-sha256
	END
	# ssh looks for its configuration in the home of the user, whatever HOME says.
	mkdir "$work/path"
	cat >"$work/path/ssh" <<-END
		#!/bin/sh
		config=\$HOME/.ssh/config
		case \$config in $work/*) [ -f "\$config" ] ;; *) false ;; esac || config=$work/ssh_config
		exec $(command -v ssh) -F "\$config" "\$@"
	END
	chmod +x "$work/path/ssh"
	# shellcheck source=/dev/null
	[[ -z ${FLEET_SCENARIO:-} ]] || source "$repo/test/fleet/$FLEET_SCENARIO.sh"
	[[ -n $older_release ]] || ln -s /bin/false "$work/path/rsync"
	network
	for n in 1 2 3; do machine "$n"; boot "$n"; done
	# unibus is not installed yet, so a failed boot is a problem of this machine.
	for n in 1 2 3; do comes_up "$n" || skip "a system does not boot here: $(tr -d '\r' <"$work/n$n.console" | grep . | tail -n 1)"; done
	step "three systems are up, reached by ssh"
	if [[ -n ${FLEET_SCENARIO:-} ]]; then
		scenario
		step "done"
	elif [[ -n ${FLEET_GROW:-} ]]; then
		grow
	else
		files_by_hand
		upgrade
	fi
}

# shellcheck source=/dev/null
source "$(dirname "${BASH_SOURCE[0]}")/load.sh"
# shellcheck source=/dev/null
source "$(dirname "${BASH_SOURCE[0]}")/upgrade.sh"
# shellcheck source=/dev/null
source "$(dirname "${BASH_SOURCE[0]}")/grow.sh"
main "$@"
