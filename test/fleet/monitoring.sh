# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Two real Prometheus servers with the shipped rules and times watch one cluster: one scrapes it directly, and agents on the
# nodes send to the other. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/prometheus.sh"

direct=9090
central=9091
agents=()
files=$work/alice/cluster/monitoring

alice() { laptop alice unibusctl "$@"; }

in_both() {
	prometheus_port=$direct "$@"
	prometheus_port=$central "$@"
}

# answers STATUS N PATH SECRET
answers() {
	local status
	status=$(operator curl -s --noproxy '*' -m 20 -o /dev/null -w '%{http_code}' --cacert "$work/alice/cluster/pki/client-ca.crt" \
		-H "Authorization: Bearer $4" "https://10.77.0.$2:8470$3")
	[[ $status == "$1" ]] || fail "$3 of n$2 answers $status, not $1"
}

all_starts() { for n in 1 2 3; do started "$n" 'unibus-nats unibus-membership unibus-authcallout'; done; }

start_agents() {
	local n mode=--enable-feature=agent
	[[ $("$prometheus" --version 2>&1) == *"version 2."* ]] || mode=--agent
	mkdir "$work/central"
	cp "$repo/deploy/monitoring/prometheus-central.yml" "$work/central/prometheus.yml"
	cp "$repo/deploy/monitoring/unibus.rules.yml" "$work/central"
	prometheus_port=$central start_prometheus "$work/central" --web.enable-remote-write-receiver
	for n in 1 2 3; do
		sed "s/node: n1/node: n$n/; s|https://metrics.example.org|http://10.77.0.9:$central|" \
			"$repo/deploy/monitoring/prometheus.yml" >"$work/agent$n.yml"
		ip netns exec "$id-n$n" "$prometheus" "$mode" --config.file="$work/agent$n.yml" --storage.agent.path="$work/agent$n" \
			--web.listen-address=127.0.0.1:9090 >"$work/agent$n.log" 2>&1 &
		agents[n]=$!
		disown
	done
}

turn_on_and_replace() {
	local before first
	before=$(all_starts)
	answers 401 1 /metrics/membership ""
	alice monitoring config --yes
	start_prometheus "$files"
	start_agents
	in_both wait_for_targets
	in_both within 20 has_series 'count(process_start_time_seconds and process_open_fds and go_goroutines) == 6'
	step "both scrape six targets, with the metrics of their processes"

	first=$(<"$files/unibus.secret")
	cp -a "$work/alice" "$work/bob"
	alice monitoring config --new-secret --yes
	refuses "cluster fetch" laptop bob unibusctl cluster apply --yes
	for n in 1 2 3; do answers 401 "$n" /metrics/membership "$first"; done
	within 30 has_series "count(up == 1 and timestamp(up) > $EPOCHSECONDS + 1) == 6"
	[[ $(all_starts) == "$before" ]] || fail "a service was restarted"
	step "the secret is replaced without a restart, and older files do not bring it back"
}

stop_only_membership() {
	for n in 1 2 3; do on "$n" "sudo systemctl stop --no-block unibus-membership"; done
	in_both wait_for_alert UnibusAllDown 180
	in_both within 60 has_series 'count(count_over_time(ALERTS{alertname="UnibusServiceDown",alertstate="firing"}[2m]) > 2) >= 3'
	for n in 1 2 3; do on "$n" "sudo systemctl start unibus-membership"; done
	in_both wait_for_targets
	in_both wait_for_no_alert UnibusAllDown 60
	in_both never_fired 'job="unibus-authcallout"'
	in_both within 60 has_series 'count(unibus_lease_remaining_seconds > 0) == 3'
	in_both wait_for_no_alert UnibusQuorumLost 60
	step "while membership was down, no alert has blamed the auth service"
}

switch_off_two() {
	local n lost=$EPOCHSECONDS
	kill -KILL "${agents[1]}" "${agents[2]}"
	for n in 1 2; do power_off "$n"; done
	in_both quorum_alert_is_in_time "$lost"
	answers 200 3 /metrics/membership "$(<"$files/unibus.secret")"
	answers 200 3 /metrics/authcallout "$(<"$files/unibus.secret")"
	step "the secret works without a quorum"
}

# quorum_alert_is_in_time SINCE
quorum_alert_is_in_time() {
	wait_for_alert UnibusQuorumLost 90
	step "port $prometheus_port: UnibusQuorumLost after $((EPOCHSECONDS - $1)) s"
	has_series "ALERTS{alertname=\"UnibusQuorumLost\",alertstate=\"firing\"} @ $(($1 + 90))" >/dev/null || fail "that is more than 90 s"
}

scenario() {
	(umask 077 && echo "a passphrase for this test" >"$work/passphrase")
	alice cluster init root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --units "$repo/deploy/systemd" --yes \
		--recovery-passphrase-file "$work/passphrase"
	turn_on_and_replace

	alice cluster rollout restart --yes
	in_both within 60 has_series "count(unibus_ready == 1 and timestamp(unibus_ready) > $EPOCHSECONDS + 30) == 3"
	in_both never_fired 'severity="critical"'
	step "a rolling restart has raised no critical alert"

	stop_only_membership
	switch_off_two
}
