# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Allows leaf nodes on an installed cluster, with a site on the operator's machine. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/safe.sh"

at_site() { laptop site nats --server 127.0.0.1:4222 --js-domain hub "$@"; }

scenario() {
	local before
	own_login alice
	alice cluster init alice@10.77.0.{1,2,3} --handle alice --yes \
		--recovery-file "$safe/recovery.age" --recovery-passphrase-file "$safe/passphrase"
	alice account add hq --yes

	step "the plan names the port, and the command finds the firewall"
	refuses 'opens port 7422' alice account add shop --leaves
	prints 'open port 7422 to your sites' alice account add shop --leaves --yes
	for n in 1 2 3; do firewall "$n" 'tcp dport 7422 accept'; done
	before=$(began_all unibus-nats)

	step "a site"
	alice token create store7 --account shop --leaf --out "$work/store7"
	operator env -C "$work/store7" "$bin/nats-server" -c site.conf >"$work/store7.log" 2>&1 &
	within 60 at_site kv add prices --replicas 3
	prints 'leaf nodes on port 7422' alice doctor --json
	on 1 'unibusctl config check --dir /etc/unibus'

	step "a share and a revoke end its link"
	refuses 'cannot both allow leaf nodes' alice share add shop hq --subjects 'sales.>' --yes
	alice share add hq shop --subjects 'news.>' --yes
	grep -q 'Leafnode connection closed' "$work/store7.log" || fail "the link has outlived a change of its shares"
	within 60 at_site kv put prices tea 3
	[[ $(began_all unibus-nats) == "$before" ]] || fail "a share has restarted the servers"
	alice user revoke store7 --yes
	! at_site kv get prices tea || fail "the revoked site still reads"
}
