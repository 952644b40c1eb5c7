# shellcheck shell=bash
# shellcheck disable=SC2154,SC2016 # fleet.sh has the variables, and the node expands its own
# Each way in which the catch-up run can fail, with the real units. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

config=/etc/unibus/nats/catch-up.conf

scenario() {
	install_cluster
	as_root 2 "cp -p $config /var/tmp/catch-up.conf"

	start_with 'true'
	logged 'result=current'
	runs_the_real_server 'a healthy start is protected'

	unusable_config
	unhealthy_server
	stop_during_the_run
	swapped_disk
	turned_off
}

# stop_server: stops n2's server quickly, restores catch-up.conf, and forgets the earlier runs and their log.
stop_server() {
	as_root 2 "systemctl kill --kill-who=main -s TERM unibus-nats || true
		systemctl stop unibus-nats
		cp -p /var/tmp/catch-up.conf $config
		rm -f /etc/unibus/disk/catch-up.json
		journalctl -n 0 --show-cursor -q | sed 's/^-- cursor: //' >/var/tmp/cursor"
}

# start_with COMMAND: restarts n2's server, and runs the command while it is stopped.
start_with() {
	stop_server
	as_root 2 "$1; systemctl start unibus-nats"
}

# during_a_run COMMAND: restarts n2's server with a run that can't succeed, and runs the command once that has opened its listeners.
# $server is then the pid of the run's nats-server, and $run that of its parent.
during_a_run() {
	stop_server
	as_root 2 "sed -i 's/\"\$NRG.\\*._meta_\", //g' $config"'
		systemctl start --no-block unibus-nats
		until ports=$(ls /tmp/systemd-private-*-unibus-nats.service-*/tmp/unibus-catch-up-*/*.ports 2>/dev/null); do :; done
		server=$(basename "$ports" .ports | cut -d_ -f2)
		run=$(cut -d" " -f4 "/proc/$server/stat")
		'"$1"
}

has_logged() { as_root 2 'journalctl -u unibus-nats --after-cursor "$(cat /var/tmp/cursor)"' | grep -F -- "$1" >/dev/null; }
logged() { within "${2:-10}" has_logged "$1"; }
count_servers() { on 2 'cat /proc/[0-9]*/comm 2>/dev/null | grep -cx nats-server || true'; }

# runs_the_real_server STEP: n2 becomes healthy, with one nats-server, and without a failed start of its unit.
runs_the_real_server() {
	within 60 healthy 2
	[[ $(count_servers) == 1 ]] || fail "n2 runs $(count_servers) servers"
	! has_logged 'Failed with result' || fail "the start of unibus-nats has failed: $1"
	step "$1"
}

unusable_config() {
	start_with "rm $config"
	logged 'result=no_config'
	runs_the_real_server 'a missing catch-up.conf is skipped'

	start_with "echo 'unknown_setting: 1' >>$config"
	logged 'result=failed'
	runs_the_real_server 'an invalid catch-up.conf is skipped'

	# A server that reads a named pipe never finishes loading.
	start_with "mkfifo /etc/unibus/nats/pipe; echo 'include pipe' >>$config"
	logged 'the store must be checked again'
	as_root 2 'rm /etc/unibus/nats/pipe'
	runs_the_real_server 'a server that does not load within a minute is stopped'
}

unhealthy_server() {
	during_a_run 'true'
	logged 'result=timed_out'
	runs_the_real_server 'a run without the metadata times out'
	as_root 2 "cp -p /var/tmp/catch-up.conf $config; systemctl kill --kill-who=main -s KILL unibus-nats"
	logged 'result=current'
	within 60 healthy 2

	during_a_run 'kill -KILL $server'
	logged 'the store must be checked again'
	runs_the_real_server 'a crash of the first server is followed by the checks'

	during_a_run 'kill -STOP $server'
	logged 'signal: killed' 25
	runs_the_real_server 'a server that does not respond is killed'

	during_a_run 'kill -KILL $run'
	runs_the_real_server 'the first server dies with its command'
	on 2 'curl -s http://127.0.0.1:9470/metrics' | grep -Fx 'unibus_server_start_protected{result="interrupted"} 0' >/dev/null ||
		fail "the metric does not report the interrupted run"
}

stop_during_the_run() {
	during_a_run 'timeout 30 systemctl stop unibus-nats'
	[[ $(count_servers) == 0 ]] || fail "a server outlives the stop of its unit"
	logged 'result=interrupted'
	as_root 2 'systemctl start unibus-nats'
	within 60 healthy 2
	step 'a stop during the run ends its server'
}

swapped_disk() {
	during_a_run 'cd /var/lib/unibus; mv jetstream jetstream.moved'
	logged 'nats-server was killed'
	logged 'nats-server does not start'
	[[ $(count_servers) == 0 ]] || fail "a server runs after its store was swapped"
	as_root 2 'cd /var/lib/unibus; rm -rf jetstream; mv jetstream.moved jetstream'
	ends 0 alice cluster accept-disk n2 --yes
	within 60 healthy 2
	step 'the guard kills the first server on a swapped disk, and the real one waits'
}

turned_off() {
	start_with 'true'
	append alice CATCH_UP=off
	ends 0 alice cluster gate --timeout 5m
	ends 0 alice cluster apply --yes
	start_with 'true'
	logged 'result=turned_off'
	runs_the_real_server 'CATCH_UP=off turns the run off'
	ends 0 alice cluster check --deep
}
