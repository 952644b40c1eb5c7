# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Two nodes boot with empty disks. Later two machines are lost, and the cluster is rebuilt from the third, by "Replace two
# nodes manually" in docs/reference/manual-operations.md. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/replace.sh"

routes_file=/etc/unibus/nats/conf.d/secrets.conf
leader_in_log="journalctl -u unibus-nats -q -g 'Self is new JetStream cluster metadata leader' | grep -q ."

has_elected() { on 1 "$leader_in_log" || on 2 "$leader_in_log"; }

assert_own_routes() {
	local n
	for n in 1 2 3; do
		[[ $(on $n "sudo grep -c nats-route: $routes_file") == 3 ]] || fail "n$n has no route to itself"
	done
}

assert_message_survived() {
	does cluster wait --timeout 10m
	does cluster gate --timeout 10m
	does cluster check --deep
	does cluster apply --check
	does history ops
	said 'from before'
}

# The steps of docs/operate/install-by-hand.md, which render the routes only after the cluster has formed.
install_manually() {
	laptop alice true
	cat >"$inventory" <<-END
		UNIBUS_CLUSTER=fleet
		ROUTE_NETWORK=private
		NODE_1="n1 ssh=root@10.77.0.1 public=10.77.0.1 private=10.88.0.1"
		NODE_2="n2 ssh=root@10.77.0.2 public=10.77.0.2 private=10.88.0.2"
		NODE_3="n3 ssh=deploy@10.77.0.3 public=10.77.0.3 private=10.88.0.3"
	END
	does config init --dir secrets
	does pki init --dir pki --inventory nodes.env
	does deploy stage --yes
	does deploy start --node n1 --node n2 --yes
	within 60 has_elected
	step "two nodes of a new cluster have elected a leader"

	does deploy start --yes --timeout 5m
	assert_own_routes
	does profile save admin --api-url https://10.77.0.1:8470,https://10.77.0.2:8470,https://10.77.0.3:8470 \
		--ca pki/client-ca.crt --identity admin.nk --ops-seed secrets/ops.nk
	does cluster wait --timeout 5m
	does --direct bootstrap --handle admin --out admin.nk
	does room create ops --durable
	does pub ops 'from before'
	does cluster gate --timeout 5m
	does cluster apply --check
	step "the cluster is installed, and each node has a route to itself"
}

refill_over_ssh() {
	does cluster refill n2 --anyway --yes
	said 'verifying the checksums on n1 and n3'
	said 'refilled n2'
	! grep -F 'could not all be verified' "$work/said" || fail "the sources were not verified"
	on 2 'cd /var/lib/unibus/jetstream && test ! -e damaged && test ! -e before-refill' || fail "the refill has left the old store"
	step "a refill verifies its sources, and frees the old store's space"
}

has_no_leader() { on "$1" 'curl -sf http://127.0.0.1:8222/jsz' | jq -e '.meta_cluster | .cluster_size == 3 and (.leader // "") == ""'; }

# After a power cut, n1 and n2 boot with empty disks before n3 does.
boot_with_empty_disks() {
	local n end
	does cluster gate --timeout 5m
	for n in 1 2 3; do power_off $n; done
	for n in 1 2; do
		find "$work/n$n/root/var/lib/unibus" -mindepth 1 -delete
		boot $n
	done
	for n in 1 2; do
		comes_up $n || fail "n$n does not boot"
		within 120 has_no_leader $n
	done

	end=$((SECONDS + 30)) # long enough for three elections
	while ((SECONDS < end)); do
		for n in 1 2; do has_no_leader $n >/dev/null || fail "the empty nodes have elected a leader without the survivor"; done
		sleep 1
	done
	step "two nodes that have booted with empty disks wait for the third"

	boot 3
	comes_up 3 || fail "n3 does not boot"
	assert_message_survived
	step "the survivor has filled them"
}

# The operator starts the new nodes too early, and then follows "Start again from the copy".
start_again_from_the_copy() {
	local n
	for n in 1 2; do on $n 'systemctl start --no-block unibus.target'; done
	for n in 1 2; do within 120 has_no_leader $n; done

	for n in 1 2; do on $n 'systemctl stop unibus.target && rm -rf /var/lib/unibus/* /var/lib/unibus-membership/*'; done
	on 3 "sudo sh -c 'test -d /var/tmp/unibus-copy/jetstream && rm -rf /var/lib/unibus/* /var/lib/unibus-membership/newest.json &&
		cp -a /var/tmp/unibus-copy/. /var/lib/unibus'"
	on 3 'sudo systemctl start --no-block unibus.target'
}

replace_manually() {
	local n
	for n in 1 2; do empty_machine $n; done
	does deploy stage --node n1 --node n2 --yes
	said 'cluster replace n1 root@10.77.0.1 n2 root@10.77.0.2'
	assert_own_routes
	declines 'could outvote n3' deploy start --node n1 --node n2 --yes
	declines 'could outvote n3' deploy start --node n1 --yes

	on 3 'sudo systemctl stop unibus.target && sudo cp -aT /var/lib/unibus /var/tmp/unibus-copy.part'
	on 3 'sudo mv -T /var/tmp/unibus-copy.part /var/tmp/unibus-copy'
	start_again_from_the_copy
	does deploy start --node n1 --node n2 --yes
	assert_message_survived
	step "two empty machines have joined the survivor"
}

scenario() {
	install_manually
	boot_with_empty_disks
	refill_over_ssh
	replace_manually
}
