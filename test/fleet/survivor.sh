# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Two machines are lost, and the cluster is rebuilt from the third, by "Replace two dead nodes" in docs/operate/replace-a-node.md.
# fleet.sh sources this file.

routes_file=/etc/unibus/nats/conf.d/secrets.conf

alice() { laptop alice unibusctl "$@" >"$work/said" 2>&1 || fail "unibusctl $*: $(<"$work/said")"; }

scenario() {
	local n
	(umask 077 && echo 'a passphrase for this test' >"$work/passphrase")
	alice cluster init root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --yes --recovery-passphrase-file "$work/passphrase"
	alice room create ops --durable
	alice pub ops 'from before'
	alice cluster gate
	step "the cluster is installed"

	for n in 1 2; do
		power_off $n
		anew $n
	done
	on 3 'sudo systemctl stop unibus.target && sudo cp -a /var/lib/unibus /var/tmp/unibus-copy'
	on 3 'sudo systemctl start --no-block unibus.target'
	for n in 1 2; do
		comes_up $n || fail "machine $n does not boot"
	done
	alice deploy stage --node n1 --node n2 --yes
	for n in 1 2; do on $n "sed -i '/^ROUTES/{n;p;s/@[^:]*:/@10.77.0.$n:/}' $routes_file"; done
	alice deploy start --node n1 --node n2 --yes
	alice cluster wait --timeout 10m
	step "two empty machines have joined the survivor"

	for n in 1 2; do on $n "sed -i '/@10.77.0.$n:/d' $routes_file && systemctl reload unibus-nats"; done
	alice cluster gate --timeout 10m
	alice cluster check --deep
	alice cluster apply --check
	alice history ops
	grep -F 'from before' "$work/said" >/dev/null || fail "the message is lost: $(<"$work/said")"
	step "the message has survived, and the nodes match the inventory again"
}
