#!/usr/bin/env bash
# usage: fresh.sh
# Does what a newcomer does on a machine that has never seen unibus: takes the last commit into
# a new directory, and runs make up, the example of README.md and make test, with an empty
# home and so with empty caches. It prints the time of each step.
#
# FROM  clone (default), shallow or archive: how the source arrives
# AS    a user without root, such as nobody, for whom root runs it
set -euo pipefail

fail() { echo "FAIL fresh: $*" >&2; exit 1; }

# timed WHAT COMMAND...
timed() {
	local what=$1 began=$SECONDS
	shift
	"$@"
	printf 'fresh: %s took %d min %02d s\n' "$what" $(((SECONDS - began) / 60)) $(((SECONDS - began) % 60))
}

# await FILE TEXT: waits until the output of a program in the background has this text.
await() {
	local end=$((SECONDS + 300))
	until grep -qF -- "$2" "$1"; do
		((SECONDS < end)) || fail "no \"$2\" in: $(<"$1")"
		sleep 0.2
	done
}

# example runs the lines of README.md's "Try it" and of the Go SDK's page that begin with $, in one shell, and checks their results.
example() (
	set -m # each program in the background gets a process group, with what it starts
	trap 'kill -- $(jobs -p | sed s/^/-/) 2>/dev/null || true' EXIT
	local log=$HOME/example command
	mapfile -t commands < <(sed -n '/^## Try it/,/^## When/s/^\$ //p' README.md && sed -n 's/^\$ //p' docs/rooms/go-sdk.md)
	((${#commands[@]} > 10)) || fail "README.md has no example"
	mkdir hello
	awk '/^```/ { open = $0 == "```go"; next } open' docs/rooms/go-sdk.md >hello/main.go
	for command in "${commands[@]}"; do
		echo "$ $command"
		case $command in
		'export NATS_URL='*) eval "${command/:4250/:$((4250 + ${UNIBUS_PORT_OFFSET:-0}))}" ;;
		*' kv get '*)
			! eval "timeout 30 $command" >"$log" 2>&1 || fail "a revoked program can connect"
			await "$log" 'Authorization Violation'
			;;
		'go run .')
			unibusctl room create ops # as the text above the program says
			go run . >"$log" 2>&1 &
			await "$log" 'hello: hi all'
			;;
		*) eval "$command" >"$log" ;;
		esac
	done
)

if [[ ${1:-} == inside ]]; then
	trap 'make -s down' EXIT
	timed 'make up' make up
	timed 'the example' example
	make -s down
	timed 'make test' make test
	exit
fi

repo=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d)
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT # Go's module cache is read-only
mkdir "$work/home" "$work/unibus"
git -C "$repo" diff --quiet HEAD || echo "fresh: uncommitted changes are left out"
case ${FROM:-clone} in
clone) git clone -q --no-hardlinks "$repo" "$work/unibus" ;;
shallow) git clone -q --depth 1 "file://$repo" "$work/unibus" ;;
archive) git -C "$repo" archive HEAD | tar -x -C "$work/unibus" ;;
*) fail "FROM=$FROM is not clone, shallow or archive" ;;
esac

become=()
if [[ -n ${AS:-} ]]; then
	chown -R "$AS:" "$work"
	become=(setpriv --reuid "$(id -u "$AS")" --regid "$(id -g "$AS")" --clear-groups)
fi
# Only what leads to the network is kept. The ports are not those of the caller's own cluster.
kept=()
for name in $(compgen -e); do
	[[ ! ${name^^} =~ ^(HTTPS?_PROXY|NO_PROXY|SSL_CERT_(FILE|DIR)|NODE_EXTRA_CA_CERTS|CURL_CA_BUNDLE)$ ]] || kept+=("$name=${!name}")
done
cd "$work/unibus"
"${become[@]}" env -i "${kept[@]}" HOME="$work/home" XDG_CONFIG_HOME="$work/home/.config" PATH="$PATH" \
	GOPROXY="$(go env GOPROXY)" GOSUMDB="$(go env GOSUMDB)" UNIBUS_PORT_OFFSET=900 test/fresh.sh inside </dev/null
echo "fresh: passed"
