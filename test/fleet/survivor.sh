# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Two machines are lost, and the cluster is rebuilt from the third, by "Replace two nodes manually" in
# docs/operate/replace-a-node.md. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/replace.sh"

routes_file=/etc/unibus/nats/conf.d/secrets.conf
leader_in_log="journalctl -u unibus-nats -q -g 'Self is new JetStream cluster metadata leader' | grep -q ."

has_elected() { on 1 "$leader_in_log" || on 2 "$leader_in_log"; }

# The operator starts the new nodes without the third route, and then follows "Start again from the copy".
start_too_early() {
	local n
	for n in 1 2; do on $n 'systemctl start --no-block unibus.target'; done
	within 30 has_elected
	step "two empty machines have elected a leader without the survivor"

	for n in 1 2; do on $n 'systemctl stop unibus.target && rm -rf /var/lib/unibus/* /var/lib/unibus-membership/*'; done
	on 3 "sudo sh -c 'test -d /var/tmp/unibus-copy/jetstream && rm -rf /var/lib/unibus/* /var/lib/unibus-membership/newest.json &&
		cp -a /var/tmp/unibus-copy/. /var/lib/unibus'"
	on 3 'sudo systemctl start --no-block unibus.target'
}

scenario() {
	local n
	(umask 077 && echo 'a passphrase for this test' >"$work/passphrase")
	does cluster init root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --yes --recovery-passphrase-file "$work/passphrase"
	does room create ops --durable
	does pub ops 'from before'
	does cluster gate
	step "the cluster is installed"

	for n in 1 2; do empty_machine $n; done
	on 3 'sudo systemctl stop unibus.target && sudo cp -aT /var/lib/unibus /var/tmp/unibus-copy.part'
	on 3 'sudo mv -T /var/tmp/unibus-copy.part /var/tmp/unibus-copy'
	does deploy stage --node n1 --node n2 --yes
	said 'cluster replace n1 root@10.77.0.1 n2 root@10.77.0.2'
	declines 'could outvote n3' deploy start --node n1 --node n2 --yes
	declines 'could outvote n3' deploy start --node n1 --yes
	start_too_early
	for n in 1 2; do
		on $n "sed -i '/^ROUTES/{n;p;s/@[^:]*:/@10.77.0.$n:/}' $routes_file"
		on $n "grep -q '@10.77.0.$n:' $routes_file" || fail "n$n has no route to itself"
	done
	does deploy start --node n1 --node n2 --yes
	does cluster wait --timeout 10m
	step "two empty machines have joined the survivor"

	for n in 1 2; do on $n "sed -i '/@10.77.0.$n:/d' $routes_file && systemctl reload unibus-nats"; done
	does cluster gate --timeout 10m
	does cluster check --deep
	does cluster apply --check
	does history ops
	said 'from before'
	step "the message has survived, and the nodes match the inventory again"
}
