# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Two nodes are lost, and one cluster replace brings both back. fleet.sh sources this file.
# FLEET_ROUNDS  the number of replacements (default: 1). Ten cover every kind of failure.

# shellcheck source=/dev/null
source "$repo/test/fleet/replace.sh"

logins=('' root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3)
messages_per_stream=20
streams=()

# Each round sets these.
survivor=
lost=()
replace=()

messages_on() {
	on "$1" "curl -s 'http://127.0.0.1:8222/jsz?acc=APP_shop&streams=true'" |
		jq --arg name "$2" '.account_details[0].stream_detail[] | select(.name == $name) | .state.messages'
}
is_complete_on() { [[ $(messages_on "$1" "$2") == "$messages_per_stream" ]]; }

install_with_account() {
	local admin
	(umask 077 && echo 'a passphrase for this test' >"$work/passphrase")
	does cluster init "${logins[@]:1}" --yes --recovery-passphrase-file "$work/passphrase"
	does account add shop --disk 3GB --streams 100
	admin=$(laptop alice unibusctl whoami --json | grep -oPm 1 '"handle": "\K[^"]+')
	does account grant shop "$admin"
	does account context shop
	does room create ops --durable
	does pub ops 'from before'
	step "the cluster is installed"
}

# add_stream NAME [FLAG...]: creates and fills a three-replica stream, and waits until the survivor has its messages.
add_stream() {
	within 30 in_account shop stream add "$1" --subjects "$1" --replicas 3 --defaults "${@:2}"
	in_account shop request "$1" 'message {{Count}}' --count "$messages_per_stream" >/dev/null 2>&1
	within 10 is_complete_on "$survivor" "$1"
}

# These streams are in no snapshot of the metadata yet. With four, a lost node is nearly always the preferred leader of one.
add_fresh_streams() {
	local letter
	for letter in A B C D; do
		add_stream "FRESH_$1_$letter"
		streams+=("FRESH_$1_$letter")
	done
}

lose_machines() {
	local n
	for n in "${lost[@]}"; do power_off "$n"; done
	for n in "${lost[@]}"; do empty_machine "$n"; done
}

lose_disks() {
	local n
	for n in "${lost[@]}"; do
		on "$n" 'sudo systemctl stop --no-block unibus.target; sudo systemctl kill --signal KILL unibus-nats || true'
	done
	for n in "${lost[@]}"; do on "$n" 'sudo systemctl stop unibus.target && sudo find /var/lib/unibus -mindepth 1 -delete'; done
	declines 'could outvote' deploy start --yes
	assert_not_started
}

assert_not_started() {
	local n
	for n in "${lost[@]}"; do on "$n" 'sudo test ! -e /var/lib/unibus/jetstream/jetstream' || fail "n$n was started"; done
}

# is_refused_with_free BYTES: fills the survivor's disk up to that much, and frees it again afterwards.
is_refused_with_free() {
	local free n
	if [[ $(findmnt -n -o SOURCE --mountpoint "$work/n$survivor/root/var/lib/unibus") != /dev/loop* ]]; then
		step "no loop device: a full disk is not tested, because it would be this host's"
		return
	fi

	free=$(on "$survivor" 'sudo df --output=avail -B 1 /var/lib/unibus' | tail -n 1)
	on "$survivor" "sudo fallocate -l $((free - $1)) /var/lib/unibus/filler"
	declines 'With a full disk' "${replace[@]}" --yes --discard-last-copies
	for n in "${lost[@]}"; do on "$n" 'test ! -e /etc/unibus' || fail "the refusal has installed something on n$n"; done
	on "$survivor" 'test ! -e /var/tmp/unibus-copy && sudo rm /var/lib/unibus/filler' || fail "the refusal has copied the store"
	step "a survivor with $1 free bytes stops the command before it changes anything"
}

# The survivor keeps running through every refusal, so its memory stream does too.
check_refusals() {
	local before
	before=$(started "$survivor" unibus-nats)
	does "${replace[@]}" --dry-run
	said 'empties these memory streams: shop/CACHE'
	declines 'needs --yes' "${replace[@]}"
	declines 'add --discard-last-copies' "${replace[@]}" --yes
	declines 'must keep their addresses' "${replace[@]:0:5}" root@10.77.0.4 --yes
	declines "${replace[*]}" cluster apply --yes
	is_refused_with_free $((64 << 20))

	assert_not_started
	[[ $(started "$survivor" unibus-nats) == "$before" ]] || fail "a refusal has restarted the survivor"
	is_complete_on "$survivor" CACHE || fail "a refusal has emptied the memory stream"
	step "the plan names the memory stream, and no refusal changes anything"
}

# replace_both ROUND: most rounds first kill the command, each in another phase.
replace_both() {
	local command=("${replace[@]}" --yes --discard-last-copies)
	case $1 in
	1 | 6) killed_when said "n$survivor: copying its data" "${command[@]}" ;;&
	1 | 2) killed_when has_store "${lost[0]}" "${command[@]}" ;;
	3) killed_when said 'Installing unibus' "${command[@]}" ;;
	4) killed_when said "n$survivor: stopping" "${command[@]}" ;;
	5) killed_when said "n$survivor: starting" "${command[@]}" ;;
	7) killed_when said 'Starting the new nodes' "${command[@]}" ;;
	esac
	does "${command[@]}"
	said "Replaced n${lost[0]} and n${lost[1]}"
}

check_cluster() {
	local n name
	for name in "${streams[@]}"; do
		for n in 1 2 3; do within 20 is_complete_on "$n" "$name"; done
	done
	does history ops
	said 'from before'
	does pub ops 'from afterwards'
	does cluster check --deep
	does cluster apply --check # so the new nodes have their final configuration
	declines 'has streams' "${replace[@]}" --yes
	on "$survivor" 'sudo test -d /var/tmp/unibus-copy/jetstream/jetstream/CTRL && sudo rm -r /var/tmp/unibus-copy' || fail "there is no copy"
}

# one_round ROUND: the survivor is n3, n1, n2 and so on.
one_round() {
	local n
	survivor=$((($1 + 1) % 3 + 1))
	lost=()
	replace=(cluster replace)
	for n in 1 2 3; do
		[[ $n != "$survivor" ]] || continue
		lost+=("$n")
		replace+=("n$n" "${logins[n]}")
	done

	does cluster gate --timeout 5m
	case $1 in
	1)
		add_stream CACHE --storage memory
		add_fresh_streams "$1"
		lose_machines
		check_refusals
		;;
	10) # a server whose disk has filled up can take no snapshot, so this round adds no streams
		lose_machines
		is_refused_with_free 0
		;;
	2 | 4 | 9)
		add_fresh_streams "$1"
		lose_disks
		;;
	*)
		add_fresh_streams "$1"
		lose_machines
		;;
	esac

	replace_both "$1"
	[[ $1 != 1 ]] || within 30 in_account shop stream rm CACHE --force
	check_cluster
	step "round $1: n${lost[0]} and n${lost[1]} are replaced, and all nodes have all ${#streams[@]} streams"
}

scenario() {
	local round
	install_with_account
	for ((round = 1; round <= ${FLEET_ROUNDS:-1}; round++)); do one_round "$round"; done
}
