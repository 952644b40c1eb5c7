# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Several operators change one cluster. Only Alice has a profile. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

scenario() {
	install_cluster
	account_with_share
	older_directory
	through_git
	two_at_once
	renewed_and_rotated
	refused_beforehand
	node_down
}

stage() { ends "$1" "$2" deploy stage --units "$repo/deploy/systemd" "${@:3}"; }

account_with_share() {
	local before
	before=$(began_everything)
	append alice 'ACCOUNT_2="stats disk=1GB"' 'SHARE_1="from=shop to=stats subjects=orders.>"'
	ends 1 alice cluster apply --check
	ends 2 alice cluster apply
	said 'add account stats' 'add the share from account shop to account stats' 'needs --yes'
	ends 0 alice cluster apply --yes
	said 'Their shares follow' 'works on all 3 nodes'
	edit alice 's/shop disk=1GB/shop disk=2GB/'
	stage 0 alice --yes
	said 'raise account shop: disk from 1GB to 2GB' 'Next: unibusctl cluster rollout reload'
	unsaid restart
	ends 0 alice cluster apply --yes
	all_have_loaded shop:2048
	[[ $(began_everything) == "$before" ]] || fail "an account, a share or a limit restarted something"
	step "an account with its share, and a limit: reloads only"
}

older_directory() {
	local before
	copy_directory alice bob
	edit alice '/^SHARE_1/d; s/shop disk=2GB/shop disk=900000GB/'
	ends 0 alice cluster apply --dry-run
	said 'of disk for accounts, but their limits need'
	edit alice 's/900000GB/3GB/'
	append alice 'ACCOUNT_3="chat disk=1GB"'
	unsaid 'js_snapshot_sources'
	echo 'feature_flags { js_ack_fc_v2: false }' >"$work/alice/cluster/nats.conf"
	ends 0 alice cluster apply --dry-run
	said 'add js_snapshot_sources: true'
	echo 'max_payload: 4MB' >"$work/alice/cluster/nats.conf"
	ends 0 alice cluster apply --yes
	before=$(state_of 1 2 3)

	edit bob 's/stats disk=1GB/& streams=30/'
	ends 1 bob cluster apply --yes
	said 'has not seen revision' 'by alice' 'remove account chat' 'add the share' 'disk from 3GB to 2GB' max_payload 'cluster fetch'
	stage 1 bob --yes
	said 'has not seen revision' 'remove account chat'
	rm "$work/bob/cluster/nodes.env.seen"
	ends 1 bob cluster apply --yes
	said 'does not say what it has seen' --overwrite
	is_same "$before" "$(state_of 1 2 3)" || fail "an older directory has changed a node"

	ends 0 bob cluster fetch
	grep -q streams=30 "$work/bob/cluster/nodes.env.before-fetch" || fail "the fetch has lost an edit"
	ends 0 carol cluster fetch --from deploy@10.77.0.3
	[[ -s $work/carol/cluster/.gitignore ]] || fail "a fetched directory has no .gitignore"
	diff -r -x secrets -x pki -x .gitignore -x nodes.env.formed "$work/alice/cluster" "$work/carol/cluster" || fail "the fetched files differ"
	ends 0 alice audit list --access --json
	said 'by alice (' 'add account chat' 'end the share from account shop' 'raise account shop: disk from 1GB to 2GB'
	step "an older directory changes no node, and can fetch; the audit log names the operator"
}

git_as() { laptop "$1" git -c user.name="$1" -c user.email="$1@fleet.test" "${@:2}" >"$work/git.log" 2>&1 || fail "git: $(<"$work/git.log")"; }

through_git() {
	local who streams=20
	git_as alice init -b main
	git_as alice add nodes.env nats.conf nodes.env.seen nodes.env.formed
	git_as alice commit -m first
	git_as alice clone --bare . "$work/origin"
	rm -r "$work/bob"
	git_as bob clone "$work/origin" .
	cp -a "$work"/alice/cluster/{secrets,pki} "$work/bob/cluster/"
	for who in bob alice bob; do
		git_as $who pull "$work/origin" main
		edit $who "s/stats disk=[^\"]*/stats disk=1GB streams=$((++streams))/"
		ends 0 $who cluster apply --yes
		git_as $who commit -am "$streams streams"
		git_as $who push "$work/origin" main
	done
	git_as alice pull "$work/origin" main
	ends 0 alice cluster apply --yes
	git_as alice diff --exit-code
	all_have_loaded stats:1024:32:23
	step "two operators take turns through Git"
}

two_at_once() {
	local who won=()
	local -A runs
	edit alice 's/chat disk=1GB/chat disk=2GB/'
	edit bob 's/chat disk=1GB/chat disk=3GB/'
	for who in alice bob; do
		laptop $who unibusctl cluster apply --yes >"$work/$who.said" 2>&1 &
		runs[$who]=$!
	done
	for who in alice bob; do
		if wait "${runs[$who]}"; then won+=("$who"); fi
	done
	cat "$work"/{alice,bob}.said >"$work/said"
	[[ ${#won[@]} == 1 ]] || fail "${#won[@]} runs have won: $(<"$work/said")"
	said 'is locked'
	ends 0 "${won[0]}" cluster apply --check
	for who in alice bob; do ends 0 $who cluster fetch; done
	step "of two runs at once, only that of ${won[0]} has changed the nodes"
}

# Keys and certificates are not in Git, so Bob has the newest seen file beside old keys.
renewed_and_rotated() {
	local before
	ends 0 alice pki renew --dir pki --inventory nodes.env --all --yes
	ends 0 bob cluster apply --check
	said 'has newer certificates'
	ends 0 alice pki rotate-ca --dir pki --inventory nodes.env --authority cluster --stage trust --yes
	ends 0 alice config rotate ops --stage trust --secrets secrets --pki pki --inventory nodes.env --yes
	ends 0 alice cluster apply --yes
	said 'change the secret ops'
	unsaid Drift
	before=$(state_of 1 2 3)
	ends 0 bob cluster fetch
	ends 1 bob cluster apply --yes
	said 'would undo it: change the cluster CA; change the secret ops' 'recovery use'
	stage 1 bob --yes
	ends 1 bob pki renew --dir pki --inventory nodes.env --sys-seed secrets/sys.nk --all --yes
	said 'would undo it'
	is_same "$before" "$(state_of 1 2 3)" || fail "older keys have changed a node"
	step "renewals and rotations are no drift, and older keys do not undo them"
}

refused_beforehand() {
	local before
	before=$(state_of 1 2 3)
	copy_directory alice bob
	edit bob 's/=fleet/=other/'
	ends 1 bob cluster apply --yes
	said 'the name of the cluster cannot change'
	is_same "$before" "$(state_of 1 2 3)" || fail "a refused change has reached a node"

	# A script that starts from a new checkout has no seen file.
	copy_directory alice bob
	rm "$work/bob/cluster/nodes.env.seen"
	edit bob 's/streams=23/streams=24/'
	stage 0 bob --yes
	said 'WARNING: this directory does not say what it has seen' 'streams from 23 to 24'
	edit alice '/"chat /d'
	echo 'max_payload: 2MB' >"$work/alice/cluster/nats.conf"
	ends 1 alice cluster apply --yes
	before=$(began_everything)
	ends 0 alice cluster apply --yes --overwrite
	said 'remove account chat' 'will disconnect each client that sends more than 2.0 MiB'
	[[ $(began_everything) == "$before" ]] || fail "removing an account restarted something"
	step "a stage without the seen file warns; --overwrite undoes it; removing an account is a reload"
}

status_has() { laptop alice unibusctl status 2>&1 | grep -F -- "$1" >/dev/null; }
status_is_clean() { laptop alice unibusctl cluster check; }

node_down() {
	local before n
	append alice 'SHARE_1="from=shop to=stats subjects=orders.>"'
	ends 0 alice cluster apply --yes
	power_off 3
	within 60 laptop alice unibusctl --direct user list
	before=$(started 1 unibus-nats; started 2 unibus-nats)
	edit alice 's/shop disk=3GB/shop disk=9GB/'
	ends 0 alice cluster apply --yes
	said 'n3 is behind' 'on 2 of 3 nodes'
	for n in 1 2; do has_loaded $n shop:9216 || fail "n$n lacks the limit"; done
	append alice 'API_AUTHORITIES=bus.fleet.test'
	ends 3 alice cluster apply --yes
	said 'n3 is down. This change needs all nodes'
	edit alice '/^API_AUTHORITIES/d; /^SHARE_1/d'
	ends 3 alice cluster apply --yes
	said 'not done' 'n3 lacks: end the share'
	ends 3 alice cluster apply --yes
	boot 3
	within 90 status_has 'it is behind'
	ends 1 alice cluster apply --check
	ends 0 alice cluster apply --yes
	said 'has ended on all 3 nodes'
	all_have_loaded shop:9216
	[[ $(started 1 unibus-nats; started 2 unibus-nats) == "$before" ]] || fail "a living node was restarted"
	[[ $(for n in 1 2 3; do on $n 'cat /etc/unibus/revision'; done | sort -u | wc -l) == 1 ]] || fail "n3 is still behind"
	within 60 status_is_clean
	step "with n3 down a limit rises, a restart is refused, and an ended share is not done; n3 is behind until the next apply"
}
