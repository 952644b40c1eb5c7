# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Accounts and shares by their commands, and then nodes that are lost, replaced and added. fleet.sh sources this file.

inventory=$work/alice/cluster/nodes.env

does() { laptop alice unibusctl "$@" >"$work/said" 2>&1 || fail "unibusctl $*: $(<"$work/said")"; }
said() { grep -F -- "$1" "$work/said" >/dev/null || fail "did not say '$1': $(<"$work/said")"; }
in_account() { laptop alice nats --context "unibus-$1" --timeout 20s "${@:2}"; }
operator_files() { find "$work/alice/cluster" -type f -exec sha256sum {} + | sort; }
programs_on() { on "$1" 'sha256sum /usr/bin/unibusctl /usr/sbin/unibus-* /usr/lib/unibus/nats-server /usr/lib/systemd/system/unibus*.service'; }
status_has() { does status && said "$1"; }

# declines WANTED ARGUMENT...: unibusctl must refuse, and leave the operator's files as they are.
declines() {
	local before
	before=$(operator_files)
	refuses "$1" laptop alice unibusctl "${@:2}"
	[[ $(operator_files) == "$before" ]] || fail "a refusal has changed files: ${*:2}"
}

has_store() { on "$1" 'sudo test -d /var/lib/unibus/jetstream/jetstream/CTRL'; }

# killed_when CHECK VALUE ARGUMENT...: kills unibusctl as soon as CHECK VALUE succeeds.
killed_when() {
	: >"$work/said"
	# shellcheck disable=SC2016 # for that shell
	laptop alice sh -c 'echo $$ >../pid && exec unibusctl "$@"' sh "${@:3}" >"$work/said" 2>&1 &
	within 90 "$1" "$2"
	kill -KILL "$(<"$work/alice/pid")"
	wait $! || true
}

empty_machine() {
	[[ -z ${pids[$1]:-} ]] || power_off "$1"
	anew "$1"
	comes_up "$1" || fail "machine $1 does not boot"
}

install_cluster() {
	# The nodes get a program that the operator does not have.
	another_build "$work/release"
	(umask 077 && echo 'a passphrase for this test' >"$work/passphrase")
	does cluster init root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --yes --recovery-passphrase-file "$work/passphrase" \
		--bin "$work/release"
	rm -r "$work/release"
	started 1 unibus-nats >"$work/first-start"
	step "the cluster is installed"
}

declare_accounts() {
	local admin account
	sed -i -e '1s/^/\xef\xbb\xbf# saved by Notepad\r\n/' -e 's/$/\r/' "$inventory"
	does account add shop --disk 3GB
	said 'added shop disk=3GB'
	printf '%s\n' 'ACCOUNT_1="stats memory=128MB"' 'SHARE_1="from=shop to=stats subjects=events.>"' >"$work/accounts.env"
	does account import "$work/accounts.env"
	cp "$inventory" "$work/declared.env"
	admin=$(laptop alice unibusctl whoami --json | grep -oPm 1 '"handle": "\K[^"]+')
	for account in shop stats; do
		does account grant "$account" "$admin"
		does account context "$account"
	done
	in_account shop stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults >/dev/null
	in_account shop consumer add ORDERS to-stats --pull --defaults >/dev/null
	in_account shop request orders.new 'order {{Count}}' --count 200 >/dev/null 2>&1
	does share add shop stats --consumer ORDERS/to-stats
	# shellcheck disable=SC2016 # a subject
	[[ $(in_account stats --js-api-prefix '$JS.shop.API' consumer next ORDERS to-stats --raw) == 'order 1' ]] || fail "the share does not work"
	does share list
	said ORDERS/to-stats
	declines 'needs --yes' share remove shop stats --consumer ORDERS/to-stats
	does share remove shop stats --consumer ORDERS/to-stats --yes
	said 'ended on all nodes'
	step "commands add accounts and shares, and end a share"

	does account add huge
	does account set huge --disk 900000GB --memory 9000GB
	said 'of disk for accounts, but their limits need'
	said 'of memory for accounts, but their limits need'
	within 20 status_has 'that its disk has for them'
	does account remove huge --yes
	cmp "$inventory" "$work/declared.env" || fail "the commands have left a trace in the inventory"
	[[ $(head -n 1 "$inventory") == $'# saved by Notepad\r' ]] || fail "the first line has changed"
	! grep -v $'\r$' "$inventory" || fail "these lines have another ending"
	does share remove shop stats --subjects 'events.>' --yes
	declines shop/ORDERS account remove shop --yes
	does cluster apply --check
	step "limits beyond the machines get warnings, and an account is removed by a reload"
}

# The servers spread streams, so one of a few gets to n3.
add_single_replica() {
	for _ in {1..30}; do
		in_account shop stream add SOLO --subjects solo --replicas 1 --defaults >/dev/null
		in_account shop stream info SOLO --json | grep '"leader": "n3"' >/dev/null && return
		in_account shop stream rm SOLO --force
	done
	fail "no stream gets to n3"
}

replace_is_refused() {
	local replace=(node replace n3 root@10.77.0.4 --name n4)
	does room create ops --durable
	does pub ops 'from before'
	add_single_replica
	empty_machine 4
	declines 'n3 still answers' "${replace[@]}" --yes
	declines 'n3 still answers' node replace n3 deploy@10.77.0.3 --yes
	declines 'is node n2 already' node replace n3 root@10.77.0.2 --yes
	declines 'there is no node' node replace n9 root@10.77.0.4 --yes
	step "replace refuses a node that runs"
}

silence_is_not_enough() {
	local replace=(node replace n3 root@10.77.0.4 --name n4)
	ip -n "$id-sw" link set private-n3 down
	within 40 declines 'it accepts connections' "${replace[@]}" --dry-run
	on 3 'sudo systemctl stop unibus-membership unibus-authcallout unibus-nats'
	ip -n "$id-sw" link set private-n3 up
	within 40 declines 'at its next boot' "${replace[@]}" --dry-run
	declines 'has the data of a node' node replace n3 deploy@10.77.0.3 --yes
	power_off 3
	on 2 'systemctl stop unibus-membership'
	declines 'another node is unhealthy' "${replace[@]}" --yes
	on 2 'systemctl start unibus-membership'
	within 30 healthy 2
	declines 'does not reach n4' "${replace[@]}" --private 10.88.0.77 --yes
	declines 'only copy of shop/SOLO:' "${replace[@]}" --yes
	declines 'stays off' "${replace[@]}"
	on 4 'test ! -e /etc/unibus' || fail "a refusal has installed something"
	step "replace refuses a node that is cut off or would return, an unhealthy peer, and an unconfirmed loss"
}

# is_full_node NAME MACHINE NODES: the node works like the others.
is_full_node() {
	local user=leaver-$RANDOM
	does status # the first one, for which the profile still has the old address
	! grep -E 'is down|unreachable' "$work/said" || fail "status counts the old machine"
	does cluster check --deep
	does history ops
	said 'from before'
	[[ $(programs_on "$2") == "$(programs_on 1)" ]] || fail "$1 has other programs than n1"
	does token create "$user" --account shop
	does user revoke "$user" --yes
	said "servers $3/$3"
	on "$2" "systemctl list-timers 'unibus-backup*'" | grep unibus-backup >/dev/null || fail "$1 has no timer for backups"
	does backup now --node "$1"
	does cluster apply --check
	[[ $(started 1 unibus-nats) == "$(<"$work/first-start")" ]] || fail "the server of n1 was restarted"
}

has_orders() {
	on "$1" "curl -s 'http://127.0.0.1:8222/jsz?acc=APP_shop&streams=true'" | grep '"messages": 200,' >/dev/null ||
		fail "machine $1 lacks messages"
}

new_name_and_address() {
	local replace=(node replace n3 root@10.77.0.4 --name n4 --yes --discard-last-copies)
	killed_when said 'n1: sending' "${replace[@]}"
	killed_when has_store 4 "${replace[@]}"
	does "${replace[@]}"
	grep -F 'NODE_3="n4 ssh=root@10.77.0.4 public=10.77.0.4 private=10.88.0.4' "$inventory" >/dev/null || fail "$(<"$inventory")"
	has_orders 4
	in_account shop stream rm SOLO --force
	is_full_node n4 4 3
	declines 'has no node n3' "${replace[@]}"
	step "n4 has replaced n3, although the command was killed twice"
}

same_name_and_address() {
	empty_machine 2
	within 40 declines 'cluster replace n2 root@10.77.0.2' cluster apply --yes
	does node replace n2 root@10.77.0.2 --yes
	has_orders 2
	is_full_node n2 2 3
	declines 'n2 still answers' node replace n2 root@10.77.0.2 --yes
	step "an empty machine has replaced n2 at its address"
}

same_name_at_new_address() {
	power_off 4
	empty_machine 3
	within 40 does node replace n4 deploy@10.77.0.3 --dry-run
	killed_when has_store 3 node replace n4 deploy@10.77.0.3 --yes
	does node replace n4 deploy@10.77.0.3 --yes
	has_orders 3
	is_full_node n4 3 3
	step "n4 has moved to a machine with sudo, and the first status knows that"
}

new_row() {
	local older=$work/older
	cp -a "$(dirname "$inventory")" "$older"
	empty_machine 4
	printf 'NODE_4="n5 ssh=root@10.77.0.4 public=10.77.0.4 private=10.88.0.4"\r\n' >>"$inventory"
	does cluster apply --yes
	is_full_node n5 4 4
	declines 'has not seen revision' cluster apply --inventory "$older/nodes.env" --yes
	declines 'has not seen revision' pki renew --inventory "$older/nodes.env" --yes
	does pki renew --yes
	sed -i '/^NODE_4=/d' "$inventory"
	declines 'n5 is a node of the cluster, but has no row' cluster apply --yes
	step "a new row adds a node, and a removed row is refused"
}

scenario() {
	install_cluster
	declare_accounts
	replace_is_refused
	silence_is_not_enough
	new_name_and_address
	same_name_and_address
	same_name_at_new_address
	new_row
}
