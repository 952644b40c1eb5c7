# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# A cluster that a release without records has installed is converted, and then managed with cluster apply under load.
# fleet.sh sources this file. FLEET_LEVEL9_BIN may name the programs of level 9, which are otherwise built.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

# shellcheck disable=SC2034 # for fleet.sh
older_release=yes

scenario() {
	local was units=(--units "$repo/deploy/systemd")
	was=$(older b70c1212)
	install_release
	convert
	load_begins
	manage
	older_programs
	load_ends
	on 2 'grep -qx "max_connections: 9000" /etc/unibus/nats/conf.d/local.conf' || fail "local.conf is lost"
	has_loaded 2 '"max_connections": 9000' || fail "local.conf has no effect"
}

release() { laptop ann "$was/bin/unibusctl" "$@" >"$work/said" 2>&1 || fail "the older release: $*: $(<"$work/said")"; }

install_release() {
	mkdir "$work/ann"
	ln -s "$work" "$work/ann/cluster" # where the load looks for its files
	write_inventory ann
	append ann ACCOUNTS_DISK_GB=4
	release config init --dir secrets
	release pki init --dir pki --inventory nodes.env
	release deploy stage --inventory nodes.env --secrets secrets --pki pki --units "$was/tree/deploy/systemd" --yes
	on 2 'echo "max_connections: 9000" >>/etc/unibus/nats/conf.d/local.conf'
	release deploy start --inventory nodes.env --yes
	local bin=$was/bin # for ctl, because only the release's own unibusctl opens its data
	ctl cluster wait >/dev/null 2>&1
	ctl --direct bootstrap --handle admin --out "$work/admin.nk" >/dev/null
	ctl identity new --out "$work/alice.nk" >/dev/null 2>&1
	ctl user add --handle alice --sign-pub "$(ctl identity show "$work/alice.nk" --json | grep -o 'U[A-Z2-7]\{55\}')" --role member >/dev/null
	ctl room create ops >/dev/null
	step "installed by the older release"
}

convert() {
	local n
	ends 1 ann cluster fetch
	said 'no record yet'
	ends 1 ann cluster apply --programs "${units[@]}" --yes
	said 'must be converted'
	for n in 1 2 3; do as_root "$n" 'systemctl stop unibus.target unibus-nats'; done
	ends 0 ann deploy stage "${units[@]}" --yes
	ends 0 ann deploy start --yes
	ctl --direct cluster convert --yes >/dev/null 2>&1
	ctl cluster wait >/dev/null 2>&1
	step "converted"
}

manage() {
	append ann 'ACCOUNT_2="stats disk=1GB"' 'SHARE_1="from=shop to=stats subjects=orders.>"'
	ends 0 ann cluster apply --yes
	said 'works on all 3 nodes'
	unsaid restart
	ends 0 ann cluster apply --check
	step "an account and a share"
}

older_programs() {
	local before level="cannot read the cluster's data: they have level"
	mkdir "$work/mixed"
	cp "$bin"/{unibusctl,unibus-membership,nats-server} "${FLEET_LEVEL9_BIN:-$(older 9b939ff8)/bin}/unibus-authcallout" "$work/mixed/"
	before=$(state_of 1 2 3)
	ends 1 ann deploy stage --bin mixed "${units[@]}" --yes
	said "unibus-authcallout for n1 $level" 'knows levels up to 9'
	ends 1 ann cluster apply --bin mixed "${units[@]}" --yes --overwrite
	said "$level"
	is_same "$before" "$(state_of 1 2 3)" || fail "a refused program has changed a node"

	# The older unibusctl knows none of the guards.
	sed '/^SHARE_1/d' "$work/nodes.env" >"$work/other.env"
	release deploy stage --inventory other.env --secrets secrets --pki pki --bin mixed "${units[@]}" --node n1 --yes
	ends 1 ann cluster apply --check
	said 'n1 was changed outside cluster apply' 'add the share from account shop to account stats: subjects=orders.> (on n1)'
	ends 1 ann cluster apply --yes
	said 'would undo a change on n1 that has no record'
	ends 1 ann cluster apply --yes --overwrite
	said "unibus-authcallout on n1 $level"
	ends 0 ann cluster apply --programs "${units[@]}" --yes --overwrite --timeout 5m
	ends 1 ann deploy rollback --node n1 --yes
	said 'unibus-authcallout in backup' "$level"
	ends 0 ann cluster apply --check
	step "neither a stage, an apply nor a rollback installs programs below the level; an older unibusctl shows as drift"
}
