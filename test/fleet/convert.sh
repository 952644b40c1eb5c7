# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# The packages of FLEET_FROM, whose data this release can't serve, run under load. Every way of installing this release leaves
# them serving, and the steps that it prints convert the data. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

# refused COMMAND: the command must fail on the operator's machine, and print the steps.
refused() {
	desk "! $1"
	said '1. Copy the data' 'unibusctl --direct cluster convert' 'No node was stopped or changed'
}

# numbered N: prints the command of a step that was printed.
numbered() { sed -n "s/^$1\. .*: //p" "$work/steps"; }

try_every_method() {
	local before n
	before=$(state_of 1 2 3)
	give "$package"
	says Upgrade apt-get
	desk "$line"
	for n in 1 2 3; do
		node "$n" "! apt-get install ./${package##*/}"
		said '1. Copy the data' 'nothing was installed'
		node "$n" '! dpkg --audit | grep .'
	done
	refused 'unibusctl cluster apply --programs --yes'
	refused 'unibusctl cluster rollout upgrade --yes'
	refused 'unibusctl cluster rollout restart --yes'
	refused 'unibusctl deploy stage --node n1 --yes'
	refused 'unibusctl deploy stage --yes'
	cp "$work/said" "$work/steps"
	is_same "$before" "$(state_of 1 2 3)" || fail "a refused upgrade has changed a node"
	step "neither the package, apply, a rollout nor a stage has changed a node"
}

follow_the_steps() {
	local n
	for n in 1 2 3; do node "$n" "$(numbered 1)"; done
	for n in 1 2 3; do node "$n" "$(numbered 2); apt-get install ./${package##*/}"; done
	desk "$(numbered 3)"
	desk "$(numbered 4)"
	said 'cluster convert'
	desk "$(numbered 5) --yes"
	desk "$(numbered 6)"
	desk 'unibusctl cluster apply --check'
	for n in 1 2 3; do within 30 alice_talks "$n"; done
	step "converted by the printed steps"
}

# go_back PACKAGE: the section "Go back" of the page on older releases.
go_back() {
	local n
	for n in 1 2 3; do node "$n" "$(numbered 1)"; done
	says 'Go back to the earlier release' '' docs/operate/older-releases.md
	for n in 1 2 3; do node "$n" "${line/unibus_OLDER.deb/$1}"; done
	as_release ctl cluster wait >/dev/null
	for n in 1 2 3; do within 30 alice_talks "$n"; done
	step "the earlier release runs the copy"
}

scenario() {
	local old messages
	needs_package
	files_by_hand
	install_older_packages
	ln -s "$bin"/{nats,unibus-load} "$(older "$FLEET_FROM")/bin/" 2>/dev/null || true # they may be there from an earlier run
	as_release load_begins
	try_every_method
	load_ends

	messages=$(as_release as_alice room history log --limit 0)
	follow_the_steps
	[[ $(as_alice room history log --limit 0) == "$messages" ]] || fail "the conversion has changed the messages"
	go_back "${old##*/}"
	[[ $(as_release as_alice room history log --limit 0) == "$messages" ]] || fail "the copy has other messages"
}
