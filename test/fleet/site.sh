# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# An application and a remote site, set up as in docs/programs/leaf-nodes.md, for the scenarios that source this file. Both
# run on the operator's machine.

in_shop() { laptop program nats --server "${nats//\/\//\/\/$(<"$work/billing.token")@}" --tlsca "$work/ca.crt" --timeout 10s "$@"; }
at_site() { laptop site nats --server 127.0.0.1:4222 --timeout 10s "$@"; }

open_leaf_ports() { for n in 1 2 3; do firewall "$n" 'tcp dport 7422 accept'; done; }
mirror_prices() { at_site kv add prices --mirror prices --mirror-domain hub >/dev/null; }
site_has_price() { [[ $(at_site kv get prices tea --raw) == "$1" ]]; }

start_site() {
	open_leaf_ports
	alice account add shop --leaves --yes
	alice token create billing --account shop --yes >"$work/billing.token"
	cp "$work/alice/cluster/pki/client-ca.crt" "$work/ca.crt"
	alice token create store7 --account shop --leaf --expires never --out "$work/store7"
	operator env -C "$work/store7" "$bin/nats-server" -c site.conf -P pid >"$work/store7.log" 2>&1 &
	within 20 at_site stream add SALES --subjects 'sales.store7.>' --defaults
	cat >"$work/sales.json" <<-'END'
		{"name": "SALES", "num_replicas": 3, "storage": "file", "retention": "limits", "discard": "old",
		"sources": [{"name": "SALES", "opt_start_seq": 1, "external": {"api": "$JS.store7.API"}}]}
	END
	in_shop stream add --config "$work/sales.json" >/dev/null
	in_shop stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults >/dev/null
	in_shop kv add prices --replicas 3 >/dev/null
	mirror_prices
	site_works 1
}

# site_works PRICE: a new price reaches the site, and each of the site's sales is in the cluster exactly once.
site_works() {
	within 30 in_shop kv put prices tea "$1"
	within 60 site_has_price "$1"
	at_site pub --jetstream sales.store7.till "sale at $1" >/dev/null 2>&1
	within 60 has_all_sales
}

count_messages() { "$1" stream info "$2" --json | jq .state.messages; }
contents() { "$1" sub --stream "$2" --all --count "$(count_messages "$1" "$2")" --raw; }
has_all_sales() { diff <(contents at_site SALES) <(contents in_shop SALES) && (($(count_messages at_site SALES) > 0)); }
