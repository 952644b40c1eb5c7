#!/usr/bin/env bash
# usage: tools.sh install PROGRAM...
#        tools.sh unpack DIR
#        tools.sh forge DIR PROGRAM=VERSION...
#        tools.sh modules DIR MODULE...
#        tools.sh conda DIR PROGRAM VERSION [PACKAGE]
#        tools.sh nodejs DIR
# The programs of others that the Makefile's targets need, from Debian's packages.
#
# install: installs the packages of the programs that are missing, as root or by a
# sudo that asks nothing. Elsewhere it names them in one line and fails. Debian's Node.js is
# too old, so node and npm are only checked.
# unpack: puts prometheus, promtool, alertmanager, haproxy and nginx into DIR without installing them,
# so that nothing is started and the system stays as it is. Where there is no
# Debian it says SKIP and why, and ends with 0; tests then look in PATH.
# forge: puts programs of conda-forge into DIR, which Debian has not, or only old ones.
# Without micromamba it says SKIP.
# modules: puts modules of npm into DIR. Without npm it says SKIP.
# conda: puts a program of conda-forge into DIR. Without micromamba it says SKIP.
# nodejs: puts node and npm of conda-forge into DIR, unless PATH has a recent enough Node.js.
set -euo pipefail

node_major=26

# has_nodejs: true if PATH has npm, and Node.js in version node_major or later.
has_nodejs() {
	local version
	command -v npm >/dev/null && version=$(node --version 2>/dev/null) || return 1
	version=${version#v}
	((${version%%.*} >= node_major))
}

install() {
	local program missing=() packages=() sudo=() apt log status=0
	if [[ " $* " =~ \ (node|npm)\  ]] && ! has_nodejs; then
		echo "missing: Node.js $node_major or later, with npm (run test/tools.sh nodejs DIR, and put DIR first in PATH)" >&2
		status=1
	fi
	for program; do
		command -v "$program" >/dev/null && continue
		case $program in
		libnats) # a library: the stock client for C
			[[ -e /usr/include/nats/nats.h ]] && continue
			packages+=(libnats-dev)
			;;
		node | npm) continue ;; # checked above
		javac) packages+=(default-jdk-headless) ;;
		certificates) # without them go downloads nothing
			[[ -e /etc/ssl/certs/ca-certificates.crt || ! -e /etc/debian_version ]] && continue
			packages+=(ca-certificates)
			;;
		aiosmtpd) # a module: the mail server of a test
			python3 -c 'import aiosmtpd' 2>/dev/null && continue
			packages+=(python3-aiosmtpd)
			;;
		pynacl) # a module: nkeys.py signs with it
			[[ -e /usr/lib/python3/dist-packages/nacl ]] && continue
			packages+=(python3-nacl)
			;;
		mkdocs-material) # a theme, whose package brings mkdocs
			[[ -e /usr/share/mkdocs/themes/material ]] && continue
			packages+=(mkdocs-material)
			;;
		script) packages+=(bsdutils) ;;
		gcc) packages+=(gcc libc6-dev) ;; # for the race detector
		mkfs.ext4) packages+=(e2fsprogs) ;;
		mosquitto_pub) packages+=(mosquitto-clients) ;;
		nft) packages+=(nftables) ;;
		ip) packages+=(iproute2) ;;
		tinyproxy) packages+=(tinyproxy-bin) ;; # without its service
		gpg) packages+=(gnupg) ;; # with its agent
		rpmsign) packages+=(rpm) ;;
		ssh) packages+=(openssh-client) ;;
		systemd-analyze) packages+=(systemd) ;;
		systemd-nspawn) packages+=(systemd-container) ;;
		*) packages+=("$program") ;;
		esac
		missing+=("$program")
	done
	((${#missing[@]})) || return $status
	((EUID == 0)) || sudo=(sudo -n)
	if ! command -v apt-get >/dev/null || ! "${sudo[@]}" true 2>/dev/null; then
		echo "missing: ${missing[*]} (Debian, as root: apt-get install ${packages[*]})" >&2
		return 1
	fi
	echo "install ${packages[*]}"
	apt=("${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300)
	log=$("${apt[@]}" update 2>&1 && "${apt[@]}" install -y --no-install-recommends "${packages[@]}" 2>&1) || { echo "$log" >&2; return 1; }
	return $status
}

unpack() {
	mkdir -p "$1"
	local dir here lib package
	dir=$(cd "$1" && pwd)
	here=$dir/debian
	if [[ -x $dir/promtool && -x $dir/prometheus && -x $dir/alertmanager && -x $dir/haproxy && -x $dir/nginx ]]; then
		return
	fi
	if ! command -v apt-get >/dev/null || ! command -v dpkg-deb >/dev/null; then
		echo "SKIP tools: there is no apt-get to take prometheus and haproxy from"
		return
	fi

	# haproxy needs some libraries that a small system may be without.
	local packages=(prometheus prometheus-alertmanager haproxy nginx liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 libpcre2-8-0)
	tmp=$(mktemp -d)
	trap 'rm -rf "$tmp"' EXIT
	chmod 755 "$tmp"
	download() { (cd "$tmp" && apt-get -qq download "${packages[@]}") >"$tmp/log" 2>&1; }
	if ! download; then
		[[ $(id -u) != 0 ]] || apt-get -qq update >/dev/null 2>&1 || true
		if ! download; then
			echo "SKIP tools: apt-get download: $(grep -m1 '^E:' "$tmp/log" || tail -n 1 "$tmp/log")"
			return
		fi
	fi
	rm -rf "$here"
	mkdir -p "$here"
	for package in "$tmp"/*.deb; do dpkg-deb -x "$package" "$here"; done
	rm -rf "${here:?}"/{etc,var}
	find "$here/usr/share" -mindepth 1 -maxdepth 1 ! -name prometheus -exec rm -rf {} +
	ln -sf debian/usr/bin/prometheus debian/usr/bin/promtool debian/usr/sbin/nginx "$dir/"
	lib=$(cd "$here" && dirname "$(find . -name 'liblua5.3.so.0' | head -n 1)")
	cat >"$dir/haproxy" <<-END
		#!/bin/sh
		here=\$(dirname "\$(realpath "\$0")")/debian
		LD_LIBRARY_PATH="\$here/$lib" exec "\$here/usr/sbin/haproxy" "\$@"
	END
	# Debian's build looks for its templates in /usr/share and nowhere else.
	cat >"$dir/alertmanager" <<-END
		#!/bin/sh
		exec unshare --mount --map-root-user sh -c 'mount --bind "\$0/usr/share" /usr/share && exec "\$0/usr/bin/prometheus-alertmanager" "\$@"' "\$(dirname "\$(realpath "\$0")")/debian" "\$@"
	END
	chmod 755 "$dir/haproxy" "$dir/alertmanager"
}

forge() {
	mkdir -p "$1"
	local dir program
	dir=$(cd "$1" && pwd)
	shift
	[[ $(cat "$dir/forge/these" 2>/dev/null) != "$*" ]] || return 0
	command -v micromamba >/dev/null || { echo "SKIP ${*%%=*}: there is no micromamba"; return; }
	rm -rf "$dir/forge"
	micromamba create --yes --quiet --prefix "$dir/forge" --override-channels --channel conda-forge "$@" >/dev/null || { echo "SKIP ${*%%=*}: micromamba cannot install them"; return; }
	for program; do ln -sf "forge/bin/${program%%=*}" "$dir/"; done
	echo "$*" >"$dir/forge/these"
}

modules() {
	mkdir -p "$1"
	command -v npm >/dev/null || { echo "SKIP modules: there is no npm"; return; }
	npm install --silent --no-fund --no-audit --prefix "$@"
}

conda() {
	local dir=$1 program=$2 version=$3 package=${4:-$2}
	[[ ! -x $dir/conda-$program-$version/bin/$program ]] || return 0
	command -v micromamba >/dev/null || { echo "SKIP $program: there is no micromamba"; return; }
	echo "install $program $version"
	mkdir -p "$dir"
	micromamba create -y -q -p "$dir/conda-$program-$version" -c conda-forge --override-channels "$package=$version" >/dev/null
	ln -sfn "conda-$program-$version/bin/$program" "$dir/$program"
}

nodejs() {
	! has_nodejs || return 0
	conda "$1" node "$node_major" nodejs
	[[ ! -x $1/node ]] || ln -sfn "conda-node-$node_major/bin/npm" "$1/npm"
}

"$@"
