# shellcheck shell=bash
# shellcheck disable=SC2154,SC2016 # fleet.sh has the variables, and the node expands its own
# Stops n2's server in the middle of its metadata replay, in each way that the units offer. fleet.sh sources this file.
# FLEET_STOPS is the number of such stops for each way (default: 10).

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

streams=30

scenario() {
	local n
	install_cluster
	ends 0 alice account set shop --streams 50 --yes
	ends 0 alice token create worker --account shop --out ../worker.token
	for ((n = 0; n < streams; n++)); do
		within 30 shop stream add "S$n" --subjects "S$n" --retention interest --replicas 3 --max-bytes 1MB --defaults
		within 30 shop consumer add "S$n" c --pull --defaults
	done
	install_pause_script

	healthy_stop
	aim 'a stop during the catch-up run' run 'systemctl stop unibus-nats'

	# After a catch-up run, the real server has nothing new to save, and so nothing to forget.
	as_root 2 'echo CATCH_UP=off >>/etc/unibus/node.env'
	aim 'systemctl stop' real 'systemctl stop unibus-nats'
	aim 'a stop by the supervisor' real 'runuser -u unibus-membership -- touch /run/unibus-membership/stop
		while kill -0 "$server" 2>/dev/null; do sleep 0.1; done'
	aim 'a shutdown of the host' real 'systemctl poweroff --no-block'
}

shop() { laptop alice nats --no-context --timeout 20s -s "$nats" --tlsca pki/client-ca.crt --token "$(<"$work/alice/worker.token")" "$@"; }
mark_log() { as_root 2 "journalctl -n 0 --show-cursor -q | sed 's/^-- cursor: //' >/var/tmp/cursor"; }
has_logged() { as_root 2 'journalctl -u unibus-nats --after-cursor "$(cat /var/tmp/cursor)"' | grep -E -- "$1" >/dev/null; }
is_current() { on "$1" 'curl -sf "http://127.0.0.1:8222/healthz?js-meta-only=true"'; }

# The script starts the server's unit, and pauses the server of the catch-up run or the real one as soon as it runs a stream.
# It prints that server's pid, or fails if the server exits first. It starts
# no programs while it watches, because the replay is short.
install_pause_script() {
	on 2 'cat >/var/tmp/pause.sh' <<-'END'
		systemctl start --no-block unibus-nats
		if [[ $1 == run ]]; then
			until file=(/tmp/systemd-private-*-unibus-nats.service-*/tmp/unibus-catch-up-*/*.ports); [[ -s $file ]]; do sleep 0.005; done
			[[ $file =~ _([0-9]+)\.ports ]] && server=${BASH_REMATCH[1]}
			[[ $(<"$file") =~ monitoring[^0-9]*[0-9.]*:([0-9]+) ]] && port=${BASH_REMATCH[1]}
		else
			until server=$(systemctl show -P MainPID unibus-nats); [[ $server != 0 ]]; do :; done
			port=8222
		fi
		until [[ $groups == *R3F* ]] || ! kill -CONT "$server"; do
			{ exec 3<>"/dev/tcp/127.0.0.1/$port"; } 2>/dev/null || continue
			printf 'GET /raftz?acc=APP_shop HTTP/1.0\r\n\r\n' >&3
			read -r -u 3
			kill -STOP "$server"
			read -r -t 0.01 -N 2000 -u 3 groups
		done
		[[ $groups == *R3F* ]] && echo "$server"
	END
}

# runs_all_consumers: checks each server as soon as its metadata is current. Waiting any longer would let a repair hide a loss.
runs_all_consumers() {
	local n count
	for n in 2 1 3; do
		within 60 is_current "$n"
		count=$(on "$n" 'curl -s "http://127.0.0.1:8222/raftz?acc=APP_shop"' | jq '.APP_shop | length')
		[[ $count == $((2 * streams)) ]] || fail "n$n runs $count of $((2 * streams)) streams and consumers"
	done
}

healthy_stop() {
	mark_log
	as_root 2 'systemctl stop unibus-nats'
	has_logged 'Entering lame duck mode' || fail "a healthy server has had no lame duck mode"
	! has_logged 'Failed with result' || fail "the stop of a healthy server has failed"
	as_root 2 'systemctl start unibus-nats'
	runs_all_consumers
	step 'a healthy server stops in lame duck mode'
}

# aim NAME run|real COMMAND: pauses that server during its replay and runs the command, until enough stops have come in time.
aim() {
	local hits=0 misses=0 server
	while ((hits < ${FLEET_STOPS:-10})); do
		((misses <= 20)) || fail "$1: only $hits stops have come during the replay"

		# A server only saves its metadata if the log has new entries.
		within 30 shop consumer edit S0 c --description "$1 $hits $misses" --force
		runs_all_consumers
		as_root 2 'systemctl kill --kill-who=main -s KILL unibus-nats; systemctl stop unibus-nats'
		mark_log

		as_root 2 "server=\$(timeout 120 bash /var/tmp/pause.sh $2) || true; echo \$server >/var/tmp/server; $3" || [[ $3 == *poweroff* ]] ||
			fail "$1: the server was not paused and stopped"
		if [[ $3 == *poweroff* ]]; then
			wait "${pids[2]}" || true
			boot 2
			comes_up 2 || fail "n2 does not boot"
		fi

		# The replay ends with a snapshot.
		server=$(on 2 'cat /var/tmp/server')
		if [[ -z $server ]] || has_logged "\[$server\] .*snapshot starting" || ! has_logged 'killing .* may still be replaying'; then
			misses=$((misses + 1))
		else
			hits=$((hits + 1))
		fi
		as_root 2 'systemctl start unibus-nats'
		runs_all_consumers
	done
	step "$1 keeps the consumers: $hits during the replay, $misses after it"
}
