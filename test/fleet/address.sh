# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Nodes get new addresses by an edit of nodes.env and cluster apply, as in docs/operate/replace-a-node.md. fleet.sh sources this file.

for part in operators fatal; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

certificates() { find "$work/alice/cluster/pki" -type f -exec sha256sum {} + | sort; }
other_servers() { started 1 unibus-nats && started 3 unibus-nats; }

# serves ADDRESS: a client that knows only this address reads what was stored before the change.
serves() {
	within 30 ends 0 alice --api-url "https://$1:8470" --nats-url "tls://$1:4250" history ops
	said 'from before'
	ends 0 alice cluster apply --check
	ends 0 alice pki verify
}

# add_address N ADDRESS: ssh accepts the host at its new address too.
add_address() {
	ip -n "$id-n$1" addr add "$2/24" dev host0
	echo "$2 $(cut -d' ' -f1,2 "$work/n$1/root/etc/ssh/ssh_host_ed25519_key.pub")" >>"$work/known_hosts"
}

two_at_once_are_refused() {
	local before
	before=$(certificates && state_of 1 2 3)
	edit alice 's/private=10.88.0.\([23]\)/private=10.88.0.1\1/'
	ends 1 alice cluster apply --yes
	said 'addresses of n2 and n3 in one run'
	edit alice 's/private=10.88.0.1\([23]\)/private=10.88.0.\1/'
	is_same "$before" "$(certificates && state_of 1 2 3)" || fail "a refused change has changed something"
	step "two new addresses at once are refused"
}

old_addresses_are_gone() {
	local before files
	before=$(other_servers)
	files=$(certificates)
	ip -n "$id-n2" addr flush dev host0
	ip -n "$id-n2" addr flush dev host1
	add_address 2 10.77.0.12
	ip -n "$id-n2" addr add 10.88.0.12/24 dev host1
	for n in 1 3; do firewall "$n" 'tcp dport 6250 ip saddr 10.88.0.12 accept'; done
	sed -i 's/HostName 10.77.0.2$/HostName 10.77.0.12/' "$work/ssh_config"
	edit alice '/^NODE_2/s/\.0\.2/.0.12/g'
	within 30 ends 0 alice cluster apply --dry-run
	said 'public from 10.77.0.2 to 10.77.0.12'
	[[ $(certificates) == "$files" ]] || fail "a dry run has written certificates"
	ends 0 alice cluster apply --yes
	serves 10.77.0.12
	[[ $(other_servers) == "$before" ]] || fail "another server was restarted"
	step "n2 has lost both of its addresses, and serves at the new ones"
}

public_address_with_interruption() {
	add_address 3 10.77.0.13
	edit alice 's/public=10.77.0.3/public=10.77.0.13/'
	make_fatal_ssh
	killed_at 'n2 place 1' cluster apply --yes
	laptop alice unibusctl status >"$work/said" 2>&1 || true # the exit code depends on how far the change got
	said 'run it again: unibusctl cluster apply --yes'
	ends 0 alice cluster apply --yes
	serves 10.77.0.13
	within 30 ends 0 alice status
	unsaid 'has not finished'
	step "n3 has a new public address, after a killed run that status has reported"
}

scenario() {
	install_cluster
	ends 0 alice room create ops --durable
	ends 0 alice pub ops 'from before'
	two_at_once_are_refused
	old_addresses_are_gone
	public_address_with_interruption
}
