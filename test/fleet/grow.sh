# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh and upgrade.sh have the variables
# A cluster on one machine grows to three by the commands of docs/operate/one-machine.md, while
# users who joined at the start keep sending. Then the first machine dies. fleet.sh sources this
# file, and runs it instead of a scenario if FLEET_GROW is set.

guide=docs/operate/one-machine.md

# as USER COMMAND...: runs a command on a user's own machine, which knows the names of the guide.
as() {
	mkdir -p "$work/home/$1"
	# shellcheck disable=SC2016 # the inner shell expands them; ip netns exec has given it mounts of its own
	operator env -i PATH="$bin:/usr/bin:/bin" HOME="$work/home/$1" XDG_CONFIG_HOME="$work/home/$1/.config" \
		sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$work/hosts" "${@:2}"
}

# follow HEADING WORDS: runs these lines of the guide as root on the first machine.
follow() {
	says "$1" "$2" $guide
	node 1 "$line"
}

# joins USER: runs the line that the last command has printed.
joins() {
	local words
	read -ra words < <(grep '^unibusctl join ' "$work/said")
	as "$1" "${words[@]}" >"$work/said" 2>&1 || fail "$1 cannot join: $(<"$work/said")"
}

# count NAME: prints NAME-1, NAME-2 and so on, ten a second, until the file stop exists.
count() {
	local i=0
	until [[ -e $work/stop || ! -d $work ]]; do
		echo "$1-$((++i))"
		sleep 0.1
	done
}

received() { grep -c '"seq"' "$work/received" || true; }
has_received() { (($(received) >= $1)); }
goes_on() { within 60 has_received $(($(received) + 50)); }

# Each node of a growing cluster begins empty, which costs interest streams their messages unless the node repairs them.
interest_streams=40
shop() { as ada nats --context unibus-shop --timeout 20s "$@"; }

fill_interest_streams() {
	local n
	node 1 'sudo -u unibus-local unibusctl account add shop --streams 50'
	as ada unibusctl account grant shop ada >/dev/null
	as ada unibusctl account context shop >/dev/null
	for n in $(seq $interest_streams); do
		within 30 shop stream add "S$n" --subjects "s$n" --retention interest --replicas 3 --defaults
		within 30 shop consumer add "S$n" worker --pull --defaults
		shop pub -J "s$n" 'order {{Count}}' --count 3 >"$work/said" 2>&1 || fail "S$n: $(<"$work/said")"
	done
}

drain_interest_streams() {
	local n remaining=(--server tls://bus2.corp.net:4250)
	for n in $(seq $interest_streams); do
		within 30 shop "${remaining[@]}" consumer info "S$n" worker
		shop "${remaining[@]}" consumer next "S$n" worker --count 3 --raw >"$work/said" 2>&1 || true
		[[ $(grep -c '^order' "$work/said") == 3 ]] || fail "the consumer of S$n has lost messages: $(<"$work/said")"
	done
	step "the consumers of $interest_streams interest streams have got all their messages"
}

grow() {
	local n began_at mover sender subscriber repeater
	printf '127.0.0.1 localhost\n10.77.0.1 bus1.corp.net\n10.77.0.2 bus2.corp.net\n10.77.0.3 bus3.corp.net\n' >"$work/hosts"
	for n in 1 2 3; do
		on "$n" 'mkdir -p /var/tmp/bus'
		node "$n" "echo '$(<"$work/hosts")' >>/etc/hosts"
	done
	# What the guide asks for: root of the first machine reaches all three by ssh.
	node 3 "mkdir -p ~root/.ssh && echo '$(<"$work/key.pub")' >~root/.ssh/authorized_keys"
	on 1 'umask 077 && cat >.ssh/id_ed25519' <"$work/key"
	sed -E 's/^10\.77\.0\.(.)/bus\1.corp.net/' "$work/known_hosts" | on 1 'cat >.ssh/known_hosts'
	on 1 'cat >/var/tmp/bus/unibus.deb' <"$package"

	began_at=$SECONDS
	node 1 'dpkg -i unibus.deb'
	follow 'Run it as a service' ''
	joins ada
	as ada unibusctl room create ops --durable >/dev/null
	as ada unibusctl invite create bob --room ops >"$work/said" 2>&1
	joins bob
	as bob unibusctl pub ops hello >/dev/null
	as ada unibusctl history ops | grep hello >/dev/null || fail "the first message did not arrive"
	step "one machine, from the package to a message between two users: $((SECONDS - began_at)) s"
	for n in carol dave; do
		as ada unibusctl invite create $n --room ops >"$work/said" 2>&1
		joins $n
	done
	as ada unibusctl user revoke dave --yes >/dev/null
	as ada unibusctl room create vault --durable --encrypted >/dev/null
	as ada unibusctl pub vault secret >/dev/null
	head -c 3000000 /dev/urandom >"$work/file"
	as ada unibusctl room put ops "$work/file" >/dev/null
	for n in 6250 8222 9470 9480; do
		! operator curl -s -m 2 "http://10.77.0.1:$n/" >/dev/null || fail "port $n is open to others"
	done
	refuses 'sudo -u unibus-local' on 1 'unibusctl local down --dir /var/lib/unibus-local'

	power_off 1
	boot 1
	within 120 on 1 'sudo -u unibus-local unibusctl local status'
	step "the service is back after a power cut"
	fill_interest_streams

	count ada | tee "$work/sent" | as ada unibusctl pub ops >"$work/stored" 2>"$work/sender.err" &
	sender=$!
	as bob unibusctl sub ops --from start --follow --json >"$work/received" 2>"$work/subscriber.err" &
	subscriber=$!
	# Carol starts a new command for each message, with the addresses that her profile has then.
	count carol | while read -r text && [[ ! -e $work/stop ]]; do
		as carol unibusctl pub ops "$text" >/dev/null 2>>"$work/repeater.err" && echo "$text"
		sleep 1
	done >"$work/repeated" &
	repeater=$!
	goes_on

	says 'Grow to three machines' '' $guide
	node 1 "$(sed '/^unibusctl local grow/,$d' <<<"$line")"
	node 1 '{ grep ^ACCOUNT_ /var/lib/unibus-local/nodes.env; echo ACCOUNTS_DISK_GB=1; } >>~/bus/nodes.env'
	says 'Grow to three machines' 'unibusctl local grow' $guide
	refuses 'only n1 can stay' on 1 "cd bus && sed 's/bus1/busX/g; s/bus2/bus1/g; s/busX/bus2/g' nodes.env >swapped.env && ${line/nodes.env/swapped.env}"
	node 2 'mkdir -p /var/lib/unibus/jetstream/jetstream/CTRL'
	refuses 'already has data' on 1 "cd bus && $line"
	node 2 'rm -r /var/lib/unibus/jetstream'
	node 1 "cd ~/bus && ${line% --yes}"
	! on 1 'ls -d bus/secrets /etc/unibus/node.env' 2>/dev/null | grep . || fail "without --yes something was written"

	began_at=$SECONDS
	on 1 "cd bus && echo \$\$ >pid && exec $line" >"$work/grown" 2>&1 &
	mover=$!
	within 400 grep -qE 'n2: moving|^unibusctl: ' "$work/grown"
	on 1 "kill -KILL \$(cat bus/pid)" || fail "the first run: $(<"$work/grown")"
	wait "$mover" || true
	step "killed during the move of n2: $(grep 'has all data' "$work/grown")"
	goes_on
	node 1 "cd ~/bus && $line"
	step "three machines after $((SECONDS - began_at)) s"
	cat "$work/said"
	within 30 on 1 '! systemctl is-active unibus-local'
	follow 'After the move' systemctl
	follow 'After the move' rm
	node 1 'cd ~/bus && unibusctl cluster gate && unibusctl doctor --inventory nodes.env && unibusctl whoami'
	node 1 'cd ~/bus && unibusctl logs --json' # the doctor has tried forbidden subjects
	grep -qF publish_violation "$work/said" || fail "logs finds no violation in the journals: $(<"$work/said")"
	node 1 'cd ~/bus && unibusctl deploy plan --inventory nodes.env --secrets secrets --pki pki'
	[[ $(grep -c 'nothing differs' "$work/said") == 3 ]] || fail "it differs from a deployed cluster: $(<"$work/said")"
	node 1 'cd ~/bus && unibusctl cluster rollout upgrade'
	[[ $(grep -c 'it is current' "$work/said") == 3 ]] || fail "a node needs a restart: $(<"$work/said")"
	goes_on

	power_off 1
	began_at=$SECONDS
	goes_on
	step "the first machine is dead, and 50 more messages have arrived after $((SECONDS - began_at)) s"
	within 60 as carol unibusctl pub ops last
	touch "$work/stop"
	wait "$sender" || fail "the sender gave up: $(<"$work/sender.err")"
	wait "$repeater" || true
	within 60 grep -qF "\"$(tail -n 1 "$work/sent")\"" "$work/received"
	kill -0 "$subscriber" || fail "the subscriber gave up: $(<"$work/subscriber.err")"
	grep -o 'ada-[0-9]\+' "$work/received" | diff "$work/sent" - || fail "the subscriber did not get each message once and in order"
	as bob unibusctl history ops --from start --limit 0 --json >"$work/history"
	grep -o 'ada-[0-9]\+' "$work/history" | diff "$work/sent" - || fail "the room does not have each message once and in order"
	! grep -o 'carol-[0-9]\+' "$work/history" | grep -vxFf - "$work/repeated" || fail "confirmed messages are lost"
	as bob unibusctl room get ops file - | cmp - "$work/file" || fail "the file is lost"
	as ada unibusctl history vault | grep secret >/dev/null || fail "the encrypted room is lost"
	! as dave unibusctl whoami >/dev/null 2>&1 || fail "a revoked user is back"
	step "one connection sent $(wc -l <"$work/sent") messages: none lost, doubled or out of order"
	step "single commands: $(wc -l <"$work/repeated") succeeded, $(grep -c '^unibusctl: ' "$work/repeater.err" || true) failed"
	cat "$work/repeater.err"
	drain_interest_streams
	step "done"
}
