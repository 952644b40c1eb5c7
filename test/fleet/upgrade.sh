# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# An upgrade from the packages of an earlier commit, back, to its end, and the removal, under
# load. Every command comes from docs/operate/upgrade.md or install.md,
# and runs on the machine that the page names. fleet.sh sources this file, and runs it instead of a scenario if
# FLEET_FROM names the commit.

# older COMMIT: builds the programs and the package of a commit, once, and prints their
# directory.
older() {
	cached "$cache/packages-$1" build_release "$1" "$cache/packages-$1"
	echo "$cache/packages-$1"
}

# build_release COMMIT DIR
build_release() {
	local dir=$2 module
	rm -rf "$dir.new"
	mkdir -p "$dir.new/bin/tools"
	git clone -q --shared --no-checkout "$repo" "$dir.new/tree"
	git -C "$dir.new/tree" checkout -q "$1" # its package has the time of the commit
	for module in cli/unibusctl services/membership services/authcallout; do
		(cd "$dir.new/tree/$module" && GOWORK=off CGO_ENABLED=0 go build -trimpath -buildvcs=false -ldflags "-w -X main.version=$1" -o "$dir.new/bin/" .) ||
			fail "commit $1 does not build"
	done
	mv "$dir.new/bin/membership" "$dir.new/bin/unibus-membership" 2>/dev/null || true
	mv "$dir.new/bin/authcallout" "$dir.new/bin/unibus-authcallout" 2>/dev/null || true
	cp "$repo/bin/nats-server" "$dir.new/bin/"
	cp "$repo/bin/tools/nfpm" "$dir.new/bin/tools/"
	GOWORK=off "$dir.new/tree/deploy/package/build.sh" "$dir.new/bin" "$dir.new" "$1" "$repo/bin/tools/nfpm" >/dev/null || fail "commit $1 makes no package"
	mv "$dir.new" "$dir"
}

# as_release COMMAND...: runs a command with the programs and units of FLEET_FROM.
as_release() {
	local was
	was=$(older "$FLEET_FROM")
	ln -sf "$bin/nats" "$work/path/"
	bin=$was/bin repo=$was/tree "$@"
}

# says HEADING WORDS [PAGE]: finds the lines of the page's commands below a heading that begin with
# these words, and puts them into line.
says() {
	line=$(awk -v heading="## $1" -v words="$2" '/^## / { here = $0 == heading } here && /^ *```/ { open = !open; next }
		here && open { sub(/^ +/, "") } here && open && substr($0, 1, length(words)) == words' "$repo/${3:-docs/operate/upgrade.md}")
	[[ -n $line ]] || fail "the page has no \"$2\" below \"$1\""
}

# desk COMMAND: runs a command on the operator's own machine, in the directory of the cluster.
desk() {
	systemd-nspawn -q -D "$work/op/root" --machine="$id-op" --register=no --keep-unit --network-namespace-path="/run/netns/$id-op" \
		--pipe /bin/bash -euc "cd /srv/bus; $1" </dev/null >"$work/said" 2>&1 || fail "on the operator's machine: $1: $(<"$work/said")"
}

# node N COMMAND: the same as root on a node, in the directory with the packages.
node() {
	on "$1" "$([[ $1 != 3 ]] || echo sudo) bash -ec 'cd /var/tmp/bus; eval \"\$(cat)\"'" <<<"$2" >"$work/said" 2>&1 || fail "on n$1: $2: $(<"$work/said")"
}

# give PACKAGE: copies a package to every machine.
give() {
	local n
	cp "$1" "$work/op/root/srv/bus/"
	for n in 1 2 3; do on "$n" "mkdir -p /var/tmp/bus && cat >'/var/tmp/bus/${1##*/}'" <"$1"; done
}

# raises_level: true if this commit has a newer level than FLEET_FROM.
raises_level() {
	! grep -qsxF "$(grep 'NewestLevel = ' "$repo/internal/natsd/stream/level.go")" "$(older "$FLEET_FROM")"/tree/{bus,internal/natsd}/stream/level.go
}

# forward: the section "Upgrade", in single steps.
forward() {
	local n verb
	says Upgrade apt-get
	desk "$line"
	for n in 1 2 3; do node "$n" "$line"; done
	verb=$(grep -o 'cluster rollout [a-z]*' "$work/said") || fail "the package does not say how to go on: $(<"$work/said")"
	says 'Upgrade step by step' 'unibusctl deploy stage'
	desk "$line"
	cp "$work/said" "$work/staged"
	says 'Upgrade step by step' 'unibusctl cluster rollout'
	desk "${line/cluster rollout upgrade/$verb}"
	if ctl cluster status 2>&1 | grep 'cluster rollout finish' >/dev/null; then
		raises_level || fail "the status asks to finish an upgrade within one level"
	else
		! raises_level || fail "the status does not remind of the end"
	fi
	step "every node runs this release: $verb"
}

# forward_at_once: the same section, with its one command.
forward_at_once() {
	local n
	says Upgrade apt-get
	desk "$line"
	for n in 1 2 3; do node "$n" "$line"; done
	says Upgrade 'unibusctl cluster apply'
	desk "$line --yes"
	desk "$line --check"
	step "every node runs this release: cluster apply"
}

# back PACKAGE: the section "Roll back".
back() {
	local from n
	if ! grep -q 'nothing differs' "$work/staged"; then
		from=$(grep -o 'backup [0-9TZ.]*' "$work/staged" | head -n 1) || fail "the stage names no backup: $(<"$work/staged")"
		says 'Roll back' 'unibusctl deploy rollback'
		desk "${line/--to ID/--to ${from#backup }}"
	fi
	says 'Roll back' apt-get
	for n in 1 2 3; do node "$n" "${line/unibus_OLDER.deb/$1}"; done
	desk "${line/unibus_OLDER.deb/$1}"
	says 'Roll back' 'unibusctl cluster rollout'
	desk "$line"
	step "every node runs the older release again"
}

# remove: as docs/operate/install.md says.
remove() {
	local n
	says 'Uninstall from a node' '' docs/operate/install.md
	for n in 1 2 3; do
		node "$n" 'rm ./*.deb'
		node "$n" "$line"
		! grep '^/' "$work/said" || fail "this is left on n$n"
	done
	step "removed from every node, without a trace"
}

# install_older_packages: installs a cluster from the package of FLEET_FROM, whose path it puts into old.
install_older_packages() {
	local was n
	was=$(older "$FLEET_FROM")
	old=$(find "$was" -maxdepth 1 -name 'unibus_*.deb')
	disk op
	mkdir -p "$work/op/root/srv/bus"
	give "$old"
	for n in 1 2 3; do
		node "$n" "echo 'APT::Get::Assume-Yes \"true\";' >/etc/apt/apt.conf.d/yes; apt-get install ./${old##*/}"
	done
	local bin=$was/bin # for ctl, because only the release's own unibusctl opens its data
	ctl deploy stage --yes --inventory "$work/nodes.env" --ssh-config "$work/ssh_config" --secrets "$work/secrets" --pki "$work/pki" \
		--bin "$was/bin" --units "$was/tree/deploy/systemd" >"$work/said" 2>&1 || fail "the older release: $(<"$work/said")"
	deploy start --yes >/dev/null
	ctl cluster wait >/dev/null
	ctl --direct bootstrap --handle admin --out "$work/admin.nk" >/dev/null
	cp -r "$work"/{secrets,pki,nodes.env,admin.nk} "$work/op/root/srv/bus/"
	(umask 077 && mkdir -p "$work/op/root/root/.ssh" && cp "$work/key" "$work/op/root/root/.ssh/id_ed25519" && cp "$work/known_hosts" "$work/op/root/root/.ssh/")
	desk "echo 'APT::Get::Assume-Yes \"true\";' >/etc/apt/apt.conf.d/yes; apt-get install ./${old##*/}
		unibusctl profile save admin --api-url $api --ca pki/client-ca.crt --identity admin.nk --ops-seed secrets/ops.nk
		unibusctl profile use admin
		unibusctl backup key --out backup.key"
	ctl identity new --out "$work/alice.nk" >/dev/null 2>&1
	alice=$(ctl identity show "$work/alice.nk" --json | grep -o 'U[A-Z2-7]\{55\}')
	ctl user add --handle alice --sign-pub "$alice" --role member >/dev/null
	ctl room create ops >/dev/null
	ctl room add ops alice --role writer >/dev/null
	step "three nodes and the operator's machine have the package of commit $FLEET_FROM"
}

upgrade() {
	local old n
	install_older_packages
	checking=$(older "$FLEET_FROM")/bin load_begins

	says Prepare ''
	desk "$line"
	desk 'unibusctl cluster gate'
	give "$package"
	forward
	back "${old##*/}"
	forward_at_once
	says 'Finish the upgrade' 'unibusctl cluster rollout finish --yes'
	desk "$line"
	cp "$work/said" "$work/seen"
	says Prepare 'unibusctl --direct backup create'
	desk "$line"
	ctl cluster wait >/dev/null
	for n in 1 2 3; do within 30 alice_talks "$n"; done
	load_ends
	step "$(<"$work/seen")"
	remove
}
