# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# A real Prometheus on the operator's machine, for scenarios that source this file. It ends with the machines.
# prometheus_port chooses among several: prometheus_port=9091 wait_for_alert NAME 90

prometheus=$(PATH=$repo/bin/tools:$PATH command -v prometheus) || skip "there is no prometheus: make monitoring installs it"
prometheus_port=9090

# start_prometheus DIR [FLAG...]: runs it on DIR/prometheus.yml, as unibusctl monitoring config has written that.
start_prometheus() {
	local dir=$1 data=$work/prometheus-$prometheus_port
	shift
	operator "$prometheus" --config.file="$dir/prometheus.yml" --storage.tsdb.path="$data" \
		--web.listen-address="10.77.0.9:$prometheus_port" "$@" >"$data.log" 2>&1 &
	within 20 promql up
}

# promql QUERY: prints the result as JSON.
promql() { operator curl -sSf --noproxy '*' -m 20 --data-urlencode "query=$1" "http://10.77.0.9:$prometheus_port/api/v1/query"; }

has_series() { promql "$1" | grep -F '"metric"'; }

# has_no_series QUERY: otherwise it prints them. A Prometheus that does not answer fails too.
has_no_series() {
	local result
	result=$(promql "$1") && ! grep -F '"metric"' <<<"$result"
}

# wait_for_targets [COUNT]: waits until so many are up, by default both services of three nodes.
wait_for_targets() { within 40 has_series "sum(up) == ${1:-6}"; }

# wait_for_alert NAME SECONDS, wait_for_no_alert NAME SECONDS: see within for the time.
wait_for_alert() { within "$2" has_series "ALERTS{alertname=\"$1\",alertstate=\"firing\"}"; }
wait_for_no_alert() { within "$2" has_no_series "ALERTS{alertname=\"$1\",alertstate=\"firing\"}"; }

# never_fired MATCHER: no such alert has fired since the start, for example severity="critical".
never_fired() { has_no_series "max_over_time(ALERTS{alertstate=\"firing\",$1}[1d])" || fail "an alert with $1 has fired"; }
