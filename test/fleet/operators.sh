# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# What the scenarios about cluster apply share. Each command leaves its output in $work/said.

# ends CODE WHO ARGUMENT...: runs unibusctl as an operator, and expects this exit code.
ends() {
	local want=$1 who=$2 code=0
	shift 2
	laptop "$who" unibusctl "$@" >"$work/said" 2>&1 </dev/null || code=$?
	[[ -z ${FLEET_VERBOSE:-} ]] || { echo "[$who]\$ unibusctl $*"; cat "$work/said"; }
	[[ $code == "$want" ]] || fail "$who: unibusctl $*: exit code $code, not $want: $(<"$work/said")"
}

said() {
	local words
	for words; do grep -qF -- "$words" "$work/said" || fail "not said: '$words': $(<"$work/said")"; done
}

unsaid() { ! grep -qF -- "$1" "$work/said" || fail "said: '$1': $(<"$work/said")"; }

edit() { sed -i "$2" "$work/$1/cluster/nodes.env"; }
append() { printf '%s\n' "${@:2}" >>"$work/$1/cluster/nodes.env"; }
copy_directory() { rm -rf "${work:?}/$2" && mkdir "$work/$2" && cp -a "$work/$1/cluster" "$work/$2/"; }

as_root() { on "$1" "$([[ $1 != 3 ]] || echo sudo) sh -es" <<<"$2"; }
has_loaded() { on "$1" 'curl -s http://127.0.0.1:8222/varz "http://127.0.0.1:8222/accountz?acc=AUTH"' | grep -F -- "$2" >/dev/null; }
all_have_loaded() {
	local n
	for n in 1 2 3; do has_loaded "$n" "$1" || fail "n$n has not loaded $1"; done
}

# state_of N...: prints all that a command could change on these nodes. The clock guard writes clock-reach.json itself
# when another node is down.
state_of() {
	local n
	for n; do
		as_root "$n" 'find /etc/unibus /usr/sbin/unibus-* -type f ! -name clock-reach.json -printf "%p %i %T@\n" | sort
			curl -s http://127.0.0.1:8222/varz | grep config_load_time
			systemctl show -P InvocationID unibus-nats unibus-authcallout unibus-membership'
	done
}

# is_same BEFORE AFTER: compares two results of state_of, and prints any difference.
is_same() { diff <(echo "$1") <(echo "$2") >&2; }

write_inventory() {
	laptop "$1" true
	cat >"$work/$1/cluster/nodes.env" <<-END
		UNIBUS_CLUSTER=fleet
		ROUTE_NETWORK=private
		NODE_1="n1 ssh=root@10.77.0.1 public=10.77.0.1 private=10.88.0.1"
		NODE_2="n2 ssh=root@10.77.0.2 public=10.77.0.2 private=10.88.0.2"
		NODE_3="n3 ssh=deploy@10.77.0.3 public=10.77.0.3 private=10.88.0.3"
		ACCOUNT_1="shop disk=1GB"
	END
}

# install_cluster: Alice installs by the single steps, without a flag that has a default.
install_cluster() {
	write_inventory alice
	ends 0 alice config init --dir secrets
	ends 0 alice pki init --dir pki --inventory nodes.env
	ends 1 alice cluster apply --yes
	said 'there is no cluster'
	ends 0 alice deploy stage --units "$repo/deploy/systemd" --yes
	ends 0 alice deploy start --yes --timeout 3m
	said 'All 3 nodes are ready'
	unsaid 'repair'
	local settings=(--api-url "$api" --nats-url "$nats" --ca pki/client-ca.crt --ops-seed secrets/ops.nk)
	ends 0 alice "${settings[@]}" --direct bootstrap --handle alice --out ../admin.nk
	ends 0 alice profile save admin "${settings[@]}" --identity ../admin.nk
	ends 0 alice profile use admin
	ends 0 alice cluster apply --check
	step "installed: the first start waits, and the nodes match the files"
}
