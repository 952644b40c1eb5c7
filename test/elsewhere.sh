#!/usr/bin/env bash
# usage: elsewhere.sh RELEASE BIN [PART...]
# Installs and uses RELEASE (make release) as its users do, with an empty home and no checkout.
# Commands come from the manual where it has them. BIN has the programs of make build. The parts:
#
#   files    signatures, licences, and the links of alerts into the site
#   deb      from the .deb to the first message on a booted Debian without Go; upgrades and removal (root)
#   rpm      installation, upgrade and removal by rpm (root)
#   archive  from the archive to the first message on such a system, as an ordinary user (root)
#   image    the trial and clients under podman (root)
#   modules  unibusctl and the SDK by go install and go get
# shellcheck disable=SC2034 # the files in test/elsewhere use the variables
set -euo pipefail

release=$(cd "$1" && pwd) bin=$(cd "$2" && pwd)
shift 2
cd "$(dirname "$0")/.."
repo=$PWD
work=$(mktemp -d "${TMPDIR:-/var/tmp}/unibus-elsewhere.XXXXXX")

# at_exit COMMAND: runs it at the end, before the commands that were registered earlier.
cleanups=()
at_exit() { cleanups=("$1" "${cleanups[@]}"); }
cleanup() {
	local command
	for command in "${cleanups[@]}"; do eval "$command" >/dev/null 2>&1 || true; done
	rm -rf --one-file-system "$work"
}
trap cleanup EXIT
trap 'exit 130' INT TERM HUP

fail() { echo "FAIL elsewhere: $*" >&2; exit 1; }

# quietly COMMAND...: keeps its output in $work/said, and shows it only if the command fails.
quietly() { "$@" >"$work/said" 2>&1 || fail "$*: $(<"$work/said")"; }

# said TEXT: the output of the last quiet command must contain the text.
said() { grep -qF -- "$1" "$work/said" || fail "'$1' is not in: $(<"$work/said")"; }

# refuses TEXT COMMAND...: the command must fail, and say the text.
refuses() {
	if "${@:2}" >"$work/said" 2>&1; then fail "was not refused: ${*:2}"; fi
	said "$1"
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
	local end=$((SECONDS + $1))
	shift
	until "$@" >"$work/said" 2>&1; do
		((SECONDS < end)) || fail "not in time: $*: $(<"$work/said")"
		sleep 0.2
	done
}

# documented PAGE WORDS: prints the first command of a page in docs that begins with these words.
documented() {
	awk -v words="$2" '/^```/ { open = !open; next } open && index($0, words) == 1 { sub(/ +# .*/, ""); print; found = 1; exit }
		END { exit !found }' "$repo/docs/$1" | sed "s/VERSION/$plain/g" || fail "$1 has no command '$2'"
}

# serve DIR: starts a web server, and puts its address into url. Like a bucket, it answers 403 for a missing file.
serve() {
	local log port
	log=$(mktemp -p "$work")
	python3 -u -c 'import functools, http.server as h, sys
class Bucket(h.SimpleHTTPRequestHandler):
    def send_error(self, code, *args):
        super().send_error(403 if code == 404 else code)
server = h.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Bucket, directory=sys.argv[1]))
print("port", server.server_port)
server.serve_forever()' "$1" >"$log" 2>&1 &
	at_exit "kill $!"
	within 30 grep '^port ' "$log"
	read -r _ port <"$work/said"
	url=http://127.0.0.1:$port
}

# first_message ADMIN USER: invites bob, who joins and sends a message that the admin reads. ADMIN and USER
# are functions that run a command line as that person.
first_message() {
	local join
	quietly "$1" 'unibusctl room create ops --durable'
	join=$("$1" 'unibusctl invite create bob --room ops' 2>"$work/said") || fail "no invite: $(<"$work/said")"
	quietly "$2" "$join"
	quietly "$2" "unibusctl pub ops 'hi all'"
	quietly "$1" 'unibusctl sub ops --from start --count 1'
	said bob
	said 'hi all'
}

# The time is printed and not judged, because it depends on what else the machine does.
start_clock() { began=${EPOCHREALTIME/[.,]/}; }
print_clock() {
	local tenths=$(((${EPOCHREALTIME/[.,]/} - began) / 100000))
	echo "$1 to the first message: $((tenths / 10)).$((tenths % 10)) s (wanted: under 60 s)"
}

[[ -f $release/SHA256SUMS.sig ]] || fail "$release has no release: make release"
version=$(<"$release/go/unibus.internal/bus/@v/list")
plain=${version#v} arch=$(go env GOHOSTARCH)

for file in files system packages archive image modules; do
	# shellcheck source=/dev/null
	source "test/elsewhere/$file.sh"
done
(($#)) || set -- files deb rpm archive image modules
for part; do declare -F "try_$part" >/dev/null || fail "there is no part $part"; done
for part; do "try_$part"; done
