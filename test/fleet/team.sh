# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Two operators with their own logins share a cluster in Git, behind firewalls with mistakes. One moves a running node, and the
# other leaves. fleet.sh sources this file.

for part in operators safe offsite git; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

# shellcheck disable=SC2034 # for fleet.sh
uutils_machine=2

init=(cluster init alice@10.77.0.1 second alice@10.77.0.3 --handle alice --yes --timeout 5m
	--recovery-file "$safe/first.age" --recovery-passphrase-file "$safe/passphrase")
move=(cluster replace n2 bob@10.77.0.4 --yes --timeout 5m)

# does WHO ARGUMENT...: the command must succeed, and leave no secret for Git.
does() {
	ends 0 "$@"
	stages_no_secret "$work/$1/cluster" "${*:2}"
}

shop() { laptop bob nats --no-context -s tls://10.77.0.1:4250 --tlsca pki/client-ca.crt --token "$(<"$work/app.token")" --timeout 20s "$@"; }
commit() { laptop "$1" git -c user.name="$1" -c user.email="$1@fleet.test" commit -qam change; }

# A Mac has the client alone.
unfit_programs() {
	local program archive
	archive=-linux-$(dpkg --print-architecture).tar.gz
	mkdir "$work/client" "$work/foreign"
	cp "$bin/unibusctl" "$work/client"
	bin=$work/client ends 1 alice "${init[@]}" --skip-checks
	said 'is missing' "$archive" --bin
	unsaid 'This will'
	for program in unibusctl unibus-authcallout unibus-membership nats-server; do
		cp /bin/true "$work/foreign/$program"
		if [[ $(uname -m) == x86_64 ]]; then printf '\xb7'; else printf '\x3e'; fi |
			dd of="$work/foreign/$program" bs=1 seek=18 conv=notrunc status=none
	done
	ends 1 alice "${init[@]}" --bin "$work/foreign"
	said 'but the programs are for' "$archive"
	unsaid 'This will'
	step "missing and foreign programs are found before the plan"
}

closed_ports() {
	firewall 1 'tcp dport 4250 reject with tcp reset'
	firewall 2 'tcp dport 6250 reject'
	firewall 3 'tcp dport 8470 drop'
	ends 1 alice "${init[@]}"
	said 'your machine does not reach n1 at 10.77.0.1:4250 (client port, refused)' 'n3 does not reach n2 at 10.77.0.2:6250 (route port' \
		'your machine does not reach n3 at 10.77.0.3:8470' 'WARNING: n2 does not reach n3 at 10.77.0.3:8470 (API port, no answer)'
	unsaid 'reach n1 at 10.77.0.1:6250'
	open_ports
	! on 2 'ss -ltn' | grep -E ':(4250|6250|8470) ' || fail "the check still listens"
	[[ -z $(ls -A "$work/alice/cluster") && ! -e $work/alice/.config ]] || fail "a refused installation has left files"
	step "firewalls that reject or drop are found before the plan"
}

open_ports() {
	local n
	for n in 1 2 3; do firewall "$n"; done
}

installed_by_the_client_alone() {
	prints 'Debian GNU/Linux 13' on 2 'cat /etc/os-release'
	prints /cargo/ on 2 'readlink /usr/bin/date'
	another_build "$work/release"
	bin=$work/client does alice "${init[@]}" --bin "$work/release"
	bin=$work/client does alice account add shop --yes
	does alice token create app --account shop --out app.token
	cp "$work/alice/cluster/app.token" "$work"
	step "installed by the client alone, also on Debian 13 with uutils"
}

secrets_stay_out_of_git() {
	local directory=$work/alice/cluster
	install_rclone 1 2 3
	laptop alice cp "$work/rclone.conf" .
	does alice backup declare --backup-secret rclone.conf --backup-command "$offsite_command" --yes
	unsaid "Git doesn't ignore"
	does alice backup now
	does alice monitoring config --yes
	does alice recovery create --out second.age --passphrase-file "$safe/passphrase"
	mv "$directory/second.age" "$safe"
	commit alice
	prints monitoring/unibus.rules.yml laptop alice git ls-files
	# The search must be able to find something.
	cp -a "$directory" "$work/careless"
	rm "$work/careless/.gitignore"
	staged_secrets "$work/careless" >"$work/said"
	said rclone.conf app.token secrets/ops.nk pki/client-ca.key
	ends 0 alice deploy status --inventory "$work/careless/nodes.env"
	said 'Git is tracking the secret'
	step "Git gets no secret"
}

doctor_names_closed_ports() {
	firewall 1 'tcp dport 4250 drop'
	firewall 3 'ip saddr 10.88.0.2 tcp dport 6250 reject' # the route that is open hides this until a restart
	ends 2 alice doctor --timeout 2m
	said 'your machine does not reach n1 at 10.77.0.1:4250' 'n2 does not reach n3 at 10.88.0.3:6250'
	unsaid 'n1 does not reach'
	open_ports
	within 30 ends 0 alice doctor --timeout 2m
	step "doctor names source, target and port"
}

# Bob does not have Alice's alias, and reaches n3 only through a jump host, at another port.
second_operator() {
	local use=(recovery use "$safe/second.age" --handle bob --passphrase-file "$safe/passphrase" --yes)
	as_root 3 'printf "Port 22\nPort 2222\n" >/etc/ssh/sshd_config.d/ports.conf; systemctl reload ssh'
	firewall 3 'ip saddr 10.88.0.1 tcp dport 2222 accept'
	own_login bob 'Host third' 'HostName 10.88.0.3' 'HostKeyAlias 10.77.0.3' 'Port 2222' 'User bob' 'ProxyJump bob@10.77.0.1'
	laptop bob git clone -q "$work/alice/cluster" .
	ends 3 bob deploy status
	said 'the state of n1, n2, n3 is unknown' 'cluster login n1'
	unsaid 'not running'
	does bob "${use[@]}" --from bob@10.77.0.1
	said 'n2: bob@10.77.0.2'
	[[ -z $(laptop bob git status --porcelain) ]] || fail "the checkout has changed"
	ends 1 bob cluster login n1 third
	said 'is node n3'
	ends 3 bob cluster login n1 alice@10.77.0.1
	does bob cluster login n3 third
	firewall 3 'ip saddr 10.88.0.1 tcp dport 2222 accept' 'tcp dport 22 drop'
	does bob cluster fetch
	does bob account set shop --streams 40
	said 'on 3 of 3 nodes'
	firewall 3 'ip saddr 10.88.0.1 tcp dport 2222 accept'
	step "a second operator has their own user, alias, port and jump host, also after a fetch"
}

# The servers spread streams, so one of a few gets to n2.
add_single_replica() {
	for _ in {1..30}; do
		within 20 shop stream add SOLO --subjects solo --replicas 1 --defaults
		shop stream info SOLO --json | grep '"leader": "n2"' >/dev/null && return
		shop stream rm SOLO --force
	done
	fail "no stream gets to n2"
}

move_is_refused() {
	anew 4
	add_single_replica
	within 20 shop pub --jetstream solo 'order {{Count}}' --count 20 --header 'Nats-Msg-Id:{{Count}}'
	comes_up 4 || fail "machine 4 does not boot"
	ends 1 bob "${move[@]}" --dry-run
	said 'still answers' --move 'only copy of shop/SOLO' 'edit STREAM --replicas 3'
	firewall 4 'tcp dport { 4250, 8470 } reject with tcp reset'
	ends 1 bob "${move[@]}" --move
	said 'it has no rclone' 'your machine does not reach n2 at 10.77.0.4:4250' 'n1 does not reach n2 at 10.77.0.4:8470'
	ends 1 bob "${move[@]}" --move --skip-checks
	said 'shop/SOLO, which would not move' --discard-last-copies
	firewall 4
	install_rclone 4
	units_active 2 >/dev/null || fail "a refusal has stopped n2"
	on 4 'test ! -e /etc/unibus' || fail "a refusal has installed something"
	step "a move is refused for closed ports, a missing backup program, and a stream with one replica"
}

node_moves() {
	shop stream edit SOLO --replicas 3 --force >/dev/null
	within 30 ends 0 bob "${move[@]}" --move --dry-run
	does bob "${move[@]}" --move
	prints '"messages": 20,' on 4 "curl -s 'http://127.0.0.1:8222/jsz?acc=APP_shop&streams=true'"
	! units_active 2 >/dev/null || fail "the old machine still runs"
	refuses disabled on 2 'systemctl is-enabled unibus.target'
	ends 1 alice deploy start --node n2 --yes
	said 'has stopped the node on this machine'
	commit bob
	laptop alice git pull -q "$work/bob/cluster"
	does alice cluster login
	said alice@10.77.0.4
	within 30 does alice cluster apply --check
	step "n2 has moved with its messages, and after a pull Alice reaches it as herself"
}

# A plan does not read the programs again, unless something has written to them.
changed_program_is_noticed() {
	on 1 'cp -p /usr/bin/unibusctl /srv/ && printf x | dd of=/usr/bin/unibusctl bs=1 seek=12 conv=notrunc status=none &&
		touch -r /srv/unibusctl /usr/bin/unibusctl'
	ends 1 bob cluster apply --check
	said 'n1 was changed outside cluster apply: /usr/bin/unibusctl'
	does bob cluster apply --programs --bin "$work/release" --yes
	on 1 'cmp /srv/unibusctl /usr/bin/unibusctl'
	step "a program with its former size and time is noticed, and replaced"
}

first_operator_leaves() {
	local n stage
	does alice --direct credential create kept --account shop --out kept.credential
	does alice --direct token create spare --account shop --out spare.token
	does alice --direct invite create carol
	for n in 1 3 4; do as_root "$n" 'userdel -f alice' 2>/dev/null; done
	ends 4 bob user revoke alice --yes # she knows the token of app
	does bob user secrets alice --keep
	for stage in trust issue retire; do
		does bob config rotate ops --stage "$stage" --inventory nodes.env --secrets secrets --pki pki --yes
		does bob cluster apply --yes --timeout 5m
	done
	does bob config rotate ops --stage retire --inventory nodes.env --secrets secrets --pki pki
	said 'credential create kept --replace' 'token revoke' 'invite withdraw' 'user show bob'
	unsaid 'machine app'
	unsaid doctor-
	step "the first operator has left, and what she has made with --direct is listed"
}

scenario() {
	own_login alice 'Host second' 'HostName 10.77.0.2' 'User alice'
	other_site
	unfit_programs
	closed_ports
	installed_by_the_client_alone
	secrets_stay_out_of_git
	doctor_names_closed_ports
	second_operator
	move_is_refused
	node_moves
	changed_program_is_noticed
	first_operator_leaves
}
