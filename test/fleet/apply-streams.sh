# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Rollouts that could harm streams: one that stops the only complete replica, and one to an untested nats-server. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

store=/var/lib/unibus/jetstream/jetstream

scenario() {
	install_cluster
	ends 0 alice token create worker --account shop --out ../worker.token
	slow_stop
	only_complete_copy
	untested_server
}

shop() { laptop alice nats --no-context --timeout 20s -s "$nats" --tlsca pki/client-ca.crt --token "$(<"$work/alice/worker.token")" "$@"; }
leads() { [[ $(shop stream info ORDERS --json | jq -r .cluster.leader) == "$1" ]]; }

has_restarted() { [[ $(started "$1" unibus-nats) != "$2" ]] && healthy "$1"; }

# A repair restarts the server through unibus-halt. On a busy node, the store check that follows the stop can outlast that unit.
slow_stop() {
	local before dir=/run/systemd/system/unibus-nats.service.d
	as_root 1 "mkdir -p $dir && { echo [Service]; echo ExecStopPost=/bin/sleep 25; } >$dir/slow.conf && systemctl daemon-reload"
	before=$(started 1 unibus-nats)
	as_root 1 'runuser -u unibus-membership -- touch /run/unibus-membership/stop'
	within 40 has_restarted 1 "$before"
	as_root 1 "rm $dir/slow.conf && systemctl daemon-reload"
	ends 0 alice cluster gate
	step "an automatic restart brings the server back even if its unit is slow to stop"
}

only_complete_copy() {
	local n before
	# This limit makes the server use small block files.
	within 30 shop stream add ORDERS --subjects orders --max-bytes 127000 --replicas 3 --defaults
	shop pub --jetstream orders "$(printf '%01000d' 0)" --count 100 >/dev/null 2>&1
	ends 0 alice cluster gate
	for n in 2 3; do
		as_root $n "systemctl stop unibus-membership unibus-authcallout unibus-nats
			rm -r $store/APP_shop/streams/ORDERS/msgs/2.blk $store/APP_shop/streams/ORDERS/msgs/index.db $store/_unibus/ledger"
	done
	for n in 2 3; do as_root $n 'systemctl start --no-block unibus-nats unibus-authcallout unibus-membership'; done
	ends 0 alice cluster gate --ignore-incomplete-replicas
	before=$(started 1 unibus-nats)
	ends 3 alice cluster rollout restart --yes
	said 'n1 has the only complete copy of shop/ORDERS' 'cluster refill n2 --stream shop/ORDERS --from n1'
	[[ $(started 1 unibus-nats) == "$before" ]] || fail "the only complete copy was stopped"
	within 60 leads n1
	for n in 2 3; do ends 0 alice cluster refill n$n --stream shop/ORDERS --from n1 --yes; done
	within 60 laptop alice unibusctl cluster check --deep
	step "a rollout does not stop the only complete copy, and the suggested repair works"
}

has_seen_version() { [[ $(as_root "$1" "cat $store/_unibus/server-version") == "$2" ]]; }
jobs_files() { echo "$work/n$1/root$store"/APP_shop/streams/JOBS/msgs/*.blk; }
# An empty queue has a single record, which nats-server does not sync.
has_only_last_record() { [[ $(stat -c %s "$(jobs_files "$1")") == 30 ]]; }
takes_job() { shop request jobs next 2>&1 | grep -E '"seq": ?1[3-9]'; }

untested_server() {
	local n tested untested
	tested=$("$bin/nats-server" --version | sed 's/.* v//')
	untested=2.99.${tested##*.}
	mkdir "$work/untested"
	cp "$bin"/{unibusctl,unibus-authcallout,unibus-membership,nats-server} "$work/untested"
	LC_ALL=C sed -i "s/${tested//./\\.}/$untested/g" "$work/untested/nats-server" # the same server under another number
	ends 2 alice cluster apply --bin "$work/untested"
	said "nats-server changes from $tested to $untested" 'no repairs after a power cut' 'needs --yes'
	ends 0 alice cluster apply --bin "$work/untested" --yes
	for n in 1 2 3; do within 60 has_seen_version $n "$untested"; done
	ends 0 alice cluster apply --bin "$bin" --dry-run
	said "nats-server changes from $untested to $tested"
	unsaid 'power cut'
	step "the plan shows both versions, and what the untested one switches off"

	within 30 shop stream add JOBS --subjects jobs --retention work --replicas 3 --defaults
	within 30 shop consumer add JOBS worker --pull --defaults
	head -c 750000 /dev/urandom | base64 -w0 >"$work/job"
	shop pub --jetstream jobs --force-stdin --count 12 <"$work/job" >/dev/null 2>&1 # enough for a Raft snapshot
	ends 0 alice deploy stage --bin "$bin" --yes
	shop consumer next JOBS worker --count 12 --raw >/dev/null
	for n in 1 2 3; do within 30 has_only_last_record $n; done
	for n in 1 2 3; do power_off $n; done
	for n in 1 2 3; do
		truncate -s 0 "$(jobs_files $n)"
		boot $n
	done
	within 60 takes_job
	for n in 1 2 3; do
		[[ $(on $n 'systemctl show -P NRestarts unibus-nats') == 0 ]] || fail "n$n has needed a second start"
	done
	step "the first start of the tested version repairs an emptied queue after a power cut"
}
