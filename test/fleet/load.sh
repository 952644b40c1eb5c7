# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Clients that use a cluster while it is changed. They need the room ops, and the user alice, whose
# public key is in the variable alice. fleet.sh sources this file.

# load_begins [CLIENTS] starts the load: stock clients on all nodes, which reconnect by themselves.
load_begins() {
	ctl identity new --out "$work/load.nk" >/dev/null 2>&1
	ctl user add --handle load --sign-pub "$(ctl identity show "$work/load.nk" --json | grep -o 'U[A-Z2-7]\{55\}')" --role member >/dev/null
	ctl room add ops load --role writer >/dev/null
	ip netns exec "$id-op" "$bin/unibus-load" --nats-url "$nats" --ca "$work/pki/client-ca.crt" --identity "$work/load.nk" --room ops \
		--clients "${1:-30}" >"$work/load.json" 2>"$work/load.err" &
	loader=$!
	within 20 grep -q 'clients talk' "$work/load.err"
	# Start the check too: a program that publishes into a durable room, waits for
	# the answers, and subscribes on each node.
	ctl room create log --durable >/dev/null
	ctl room add log load --role writer >/dev/null
	ctl room add log alice --role reader >/dev/null
	ip netns exec "$id-op" env -i HOME="$work" UNIBUS_CA="$work/pki/client-ca.crt" UNIBUS_API_URL="$api" UNIBUS_NATS_URL="$nats" \
		"${checking:-$bin}/unibusctl" --identity "$work/load.nk" check --room log --duration 2h --rate 20 --max-gap 2h --json >"$work/check.json" 2>"$work/check.err" &
	checker=$!
	within 20 as_alice room history log --limit 1 --json
	within 20 said_more 20
}
as_alice() { ctl --identity "$work/alice.nk" "$@"; }
said_more() { (($(as_alice room history log --from "$1" --limit 1 --json | grep -c '"seq"') > 0)); }

# checked FIELD VALUE: prints how many of the three subscribers report this value.
checked() { grep -c "\"$1\": $2,\?\$" "$work/check.json" || true; }

# Every client is connected again at the end, and none was refused. No
# acknowledged message of the durable room was lost, duplicated or out of order on
# any node.
load_ends() {
	kill -INT "$checker"
	wait "$checker" || true # it was interrupted, so only its report counts
	grep -q '"status": "ok"' "$work/check.json" || fail "the durable room: $(cat "$work/check.json" "$work/check.err")"
	for field in lost duplicated reordered; do [[ $(checked $field 0) == 3 ]] || fail "$field in a durable room: $(<"$work/check.json")"; done
	[[ $(checked reached true) == 3 ]] || fail "a node had no listener: $(<"$work/check.json")"
	step "a durable room: $(grep -oE '"(sent|stored|ack_p50_ms|ack_max_ms)": [0-9.]+' "$work/check.json" | tr -d '"' | paste -sd' '), nothing lost, doubled or out of order on three nodes"
	kill -TERM "$loader"
	wait "$loader" || fail "clients were lost: $(cat "$work/load.json" "$work/load.err")"
	grep -q '"denials":0,' "$work/load.json" || fail "clients were denied: $(<"$work/load.json")"
	step "the load: $(<"$work/load.json")"
}

# alice_talks N: a stock client, connected only to that node, may publish into one
# room and not into another.
alice_talks() {
	local to=(operator env -i XDG_CONFIG_HOME="$work/.config" "$bin/nats" --server "tls://10.77.0.$1:4250" --tlsca "$work/pki/client-ca.crt" --nkey "$work/alice.nk" --inbox-prefix "_INBOX_$alice")
	"${to[@]}" pub "room.ops.$alice.hello" hello >/dev/null 2>&1 || return 1
	! "${to[@]}" pub "room.other.$alice.hello" hello >/dev/null 2>&1
}
