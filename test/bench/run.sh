#!/usr/bin/env bash
# usage: run.sh DIR OLDER ROUNDS
# Runs the benchmarks of this tree and of the commit OLDER, writes their output to DIR, and prints both beside the goals.
#
# The SDK is part of a benchmark's process, so each build runs its own benchmarks of PAIRED, with its own bare baseline, in turns
# for ROUNDS rounds. Those of OTHERS run once, and some start the last release's services themselves. UNIBUS_BENCH_SMALL=1 shortens all.
set -euo pipefail

out=$(realpath "$1") older=$2 rounds=$3
read -ra paired <<<"${PAIRED-Rooms Lines Gateway}"
read -ra others <<<"${OTHERS-Unibus Storm Connections Elections Grants Logins Workloads Files RabbitMQ JobRoom Growth Account Leaf ManySites Proxy DefaultStream WatchedAccount WatchingCost Restore Move Start UI HeavyMember}"
cd "$(dirname "$0")/../.."
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
git archive "$older" | tar -x -C "$tmp"
[[ -z ${UNIBUS_BENCH_SMALL-} ]] || sed -Ei 's/\brounds: [0-9]+/rounds: 1/' "$tmp"/test/bench/*_test.go

failed=0
bench() { # TREE NAME FILE
	local package=./bench
	[[ $2 != UI ]] || package=./ui # beside the tests that drive the browser
	[[ -d $1/test/$package ]] || package=./operate # where older commits have them
	[[ $2 != HeavyMember ]] || package=./access
	(cd "$1/test" && UNIBUS_FULL=1 go test -count=1 -timeout 90m -run '^$' -benchtime 1x -bench "^Benchmark$2\$" "$package") | tee -a "$out/$3"
}
this() { bench . "$1" bench.txt || failed=1; }
that() { bench "$tmp" "$1" bench-older.txt || echo "$1 of $older has failed; its other figures count"; }

: >"$out/bench.txt"
: >"$out/bench-older.txt"
for ((round = 0; round < rounds; round++)); do
	for name in "${paired[@]}"; do
		if ((round % 2)); then
			this "$name"
			that "$name"
		else
			that "$name"
			this "$name"
		fi
	done
done
for name in "${others[@]}"; do this "$name"; done
(cd test && go run ./cmd/beside "$out/bench-older.txt" "$out/bench.txt")
exit $failed
