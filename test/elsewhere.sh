#!/usr/bin/env bash
# usage: elsewhere.sh RELEASE BIN
# Gets unibusctl and the SDK as docs/operate/upgrade.md says, with an empty home and no
# checkout: from RELEASE (make release) on a web server, and the SDK also from a bare git
# repository. They must do the main job of README.md on a local cluster of the programs in BIN.
set -euo pipefail

release=$(cd "$1" && pwd) bin=$(cd "$2" && pwd)
cd "$(dirname "$0")/.."
repo=$PWD
work=$(mktemp -d)
export UNIBUS_PORT_OFFSET=${UNIBUS_PORT_OFFSET:-700} UNIBUS_RUN_DIR=$work/run
web=
trap '[[ -z $web ]] || kill $web; "$bin/unibus-local" down >/dev/null 2>&1 || true; chmod -R u+w "$work"; rm -rf "$work"' EXIT
fail() { echo "FAIL elsewhere: $*" >&2; exit 1; }

version=$(<"$release/go/unibus.internal/bus/@v/list")
mkdir "$work"/{home,empty,git}
python3 -u -m http.server --bind 127.0.0.1 --directory "$release" 0 >"$work/web" 2>&1 &
web=$!
until port=$(sed -nE 's/.* port ([0-9]+) .*/\1/p' "$work/web") && [[ -n $port ]]; do
	kill -0 $web || fail "no web server: $(<"$work/web")"
	read -r -t 0.1 <> <(:) || true
done

# there COMMAND: runs it in the empty directory. Modules of others come from this machine if it
# has them, and so does what is compiled.
cache=$(go env GOCACHE) proxy=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
sources=(GOPROXY="http://127.0.0.1:$port/go,$proxy" GONOSUMDB=unibus.internal)
there() {
	(cd "$work/empty" && env -i PATH="$work/home/go/bin:$PATH" HOME="$work/home" GOCACHE="$cache" CGO_ENABLED=0 \
		GOFLAGS='-trimpath -modcacherw' "${sources[@]}" UNIBUS_PROFILE="${profile:-}" bash -euc "$1") || fail "$1"
}
there 'go install unibus.internal/cli/unibusctl@latest'
[[ $(there 'unibusctl --version') == *"${version#v}"* ]] || fail "installed is $(there 'unibusctl --version'), not $version"
echo "go install: $(there 'unibusctl --version')"

"$bin/unibus-local" up >"$work/log" 2>&1 || fail "no cluster: $(tail -n 3 "$work/log")"
profile=$work/run there 'unibusctl room create ops'
join=$(profile=$work/run there 'unibusctl invite create --handle alice --room ops:writer')
there "$join"

# heard DIRECTORY: the program of docs/use/go-sdk.md, built there, hears itself.
heard() {
	there "cd $1 && go mod tidy && go build -o hello ."
	(cd "$work/empty" && exec env -i HOME="$work/home" timeout -s INT 60 "$1/hello" >"$work/said" 2>&1) &
	local pid=$! end=$((SECONDS + 55))
	until grep -qx 'hello: hi all' "$work/said" 2>/dev/null; do
		((SECONDS < end)) || fail "the program says: $(<"$work/said")"
		read -r -t 0.2 <> <(:) || true
	done
	kill "$pid" || fail "the program ends by itself: $(<"$work/said")"
	wait "$pid" || true
}
for from in web git; do
	mkdir "$work/empty/$from"
	awk '/^```/ { open = $0 == "```go"; next } open' docs/use/go-sdk.md >"$work/empty/$from/main.go"
done
there 'cd web && go mod init hello && go get unibus.internal/bus@latest'
heard web
echo "the SDK from a web server: $(<"$work/said")"

# Nobody has this name, so git asks the repository on this machine.
git clone -q --bare "$repo" "$work/git/unibus.git"
for tag in "$version" "bus/$version"; do git -C "$work/git/unibus.git" tag -f "$tag" HEAD >/dev/null; done
for scheme in https http git+ssh ssh git; do
	HOME=$work/home git config --global --add "url.file://$work/git/.insteadOf" "$scheme://git.invalid/team/"
done
sources=(GOPROXY="$proxy" GOPRIVATE=git.invalid)
there "cd git && go mod init hello &&
	go mod edit -require unibus.internal/bus@$version -replace unibus.internal/bus=git.invalid/team/unibus.git/bus@$version && go mod tidy"
heard git
echo "the SDK from a git repository: $(<"$work/said")"
