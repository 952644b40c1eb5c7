#!/usr/bin/env bash
# usage: convert.sh BIN
# Fills a cluster of commit 3fdae2c, the build before the first release, with its own
# programs. Then those in BIN open its data, though the command is killed at different
# moments, and after that its backup. An admin must see the same as before.
set -euo pipefail

bin=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."
work=$(mktemp -d)
export UNIBUS_PORT_OFFSET=${UNIBUS_PORT_OFFSET:-800} UNIBUS_RUN_DIR=$work/run XDG_CONFIG_HOME=$work/config
path=$PATH
trap 'unibus-local down >/dev/null 2>&1 || true; rm -rf "$work"' EXIT
fail() { echo "FAIL convert: $*" >&2; exit 1; }
ctl() { unibusctl --quiet "$@"; }

# seen: prints users, rooms, members, messages, files and invites as both builds say them.
seen() {
	ctl user list --json | jq -c '.users[] | [.handle, .nkey, .role, .status]' | sort
	ctl room list --json | jq -c '.rooms[] | [.room, .status, .durable, .encrypted, .created_at]' | sort
	for room in ops log secret; do
		ctl room members $room --json | jq -c '.members[] | [.handle, .role, .added_at]' | sort
	done
	for room in log secret old; do
		ctl room history $room --limit 0 --json | jq -c '[.seq, .time, .nkey, .topic, .text, .data]'
	done
	for room in log secret; do ctl room get $room file - | sha256sum; done
}
same() { diff "$work/before" <(seen) || fail "the cluster has something else after $1"; }

mkdir "$work/old"
git archive 3fdae2c | tar -x -C "$work/old"
MAKEFLAGS='' make -C "$work/old" ours GOFLAGS= >"$work/log" 2>&1 || fail "commit 3fdae2c does not build: $(tail -n 3 "$work/log")"
cp "$bin/nats-server" "$work/old/bin/"

PATH=$work/old/bin:$path
unibus-local up >"$work/log" 2>&1 || fail "3fdae2c does not start: $(tail -n 3 "$work/log")"
# shellcheck source=/dev/null
source "$work/run/env"
$(ctl invite create --handle alice) --out "$work/alice.nk" >/dev/null 2>&1 </dev/null # which also publishes her encryption key
for name in bob carol; do
	ctl identity new --out "$work/$name.nk" >/dev/null
	ctl user add --handle $name --sign-pub "$(ctl identity show "$work/$name.nk" --json | jq -r .nkey)" >/dev/null
done
ctl user revoke carol --yes >/dev/null
ctl room create ops >/dev/null
ctl room create log --durable >/dev/null
ctl room create old --durable >/dev/null
ctl room create secret --durable --encrypted >/dev/null
for room in ops log secret; do ctl room add $room alice --role writer >/dev/null; done
seq 200 | ctl room pub log >/dev/null
seq 10 | ctl room pub old >/dev/null
seq 25 | ctl room pub secret >/dev/null
seq 25 | UNIBUS_IDENTITY=$work/alice.nk ctl room pub secret >/dev/null
head -c 700000 /dev/urandom >"$work/file"
for room in log secret; do ctl room put $room "$work/file" >/dev/null; done
ctl room archive old --yes >/dev/null
ctl invite create --handle zoe --room log:writer >/dev/null
ctl backup key --out "$work/key" >/dev/null
ctl --direct backup create --out "$work/backup" --recipients-file "$work/key.pub" >/dev/null
seen >"$work/before"
unibus-local down >/dev/null
echo "3fdae2c: $(wc -l <"$work/before") lines of users, rooms, members, messages and files"

PATH=$bin:$path
unibus-local up >"$work/log" 2>&1 &
up=$!
until grep -q 'unibusctl --direct cluster convert' "$work/log"; do # it says what it waits for only after a while
	kill -0 $up 2>/dev/null || fail "nobody says what opens the data: $(tail -n 3 "$work/log")"
	sleep 0.2
done
for seconds in 1 1.5 2 2.5 3; do
	code=1
	while ((code != 0 && code != 137)); do # until the servers run, and the old services have been away long enough
		code=0
		timeout -s KILL $seconds unibusctl --direct cluster convert --yes >/dev/null 2>&1 || code=$?
	done
done
unibusctl --direct cluster convert --yes || fail "an interrupted conversion does not go on"
wait $up || fail "the services do not start: $(tail -n 3 "$work/log")"
same "the conversion"
ctl invite list --json | jq -e '.invites[] | select(.handle == "zoe" and .status == "open")' >/dev/null || fail "the invite is lost"
ctl room pub log new >/dev/null
ctl room pub secret new >/dev/null
ctl audit verify | grep '^verdict  *whole' >/dev/null || fail "the audit is not whole"
echo "OK: its data"

unibus-local down >/dev/null
rm -rf "$work"/run/n?/state
unibus-local up >"$work/log" 2>&1 || fail "no empty cluster starts: $(tail -n 3 "$work/log")"
unibusctl --direct cluster convert "$work/backup" --age-identity "$work/key" --yes >"$work/log" 2>&1 || fail "$(<"$work/log")"
grep -q 'invites' "$work/log" || fail "it does not say what is missing: $(<"$work/log")"
ctl room verify secret --accept >/dev/null # its key is older than the one that this client has seen
same "the restore of the backup"
echo "OK: its backup"
