# shellcheck shell=bash
# shellcheck disable=SC2154 # elsewhere.sh has the variables
# unibusctl and the SDK as docs/operate/install.md says: from the release on a web server, and the
# SDK also from a bare git repository. They must work on a local cluster.

# there COMMAND: runs it in the empty directory. Modules of others come from this machine if it
# has them, and so does what is compiled.
there() {
	(cd "$work/empty" && env -i PATH="$work/home/go/bin:$PATH" HOME="$work/home" XDG_CONFIG_HOME="$work/home/.config" GOCACHE="$cache" CGO_ENABLED=0 \
		GOFLAGS='-trimpath -modcacherw' GOPROXY="$proxy" UNIBUS_PROFILE="${profile:-}" bash -euc "$sources; $1") || fail "$1"
}

# heard DIRECTORY: the program of docs/rooms/go-sdk.md, built there, hears itself.
heard() {
	there "cd $1 && go mod tidy && go build -o hello ."
	: >"$work/said" # or the loop could find the output of the program before
	(cd "$work/empty" && exec env -i HOME="$work/home" timeout -s INT 60 "$1/hello" >"$work/said" 2>&1) &
	local pid=$! end=$((SECONDS + 55))
	until grep -qx 'hello: hi all' "$work/said" 2>/dev/null; do
		((SECONDS < end)) || fail "the program says: $(<"$work/said")"
		sleep 0.2
	done
	kill "$pid" || fail "the program ends by itself: $(<"$work/said")"
	wait "$pid" || true
}

try_modules() {
	local cache proxy sources join from tag scheme
	cache=$(go env GOCACHE) proxy=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
	mkdir "$work"/{home,empty,git}
	at_exit "chmod -R u+w ${work@Q}/home"
	serve "$release"
	sources=$(documented operate/install.md 'export GOPROXY=')
	sources=${sources/https:\/\/files.example.org/$url}
	there 'go install unibus.internal/cli/unibusctl@latest'
	[[ $(there 'unibusctl --version') == *"$plain"* ]] || fail "installed is $(there 'unibusctl --version'), not $version"
	echo "go install: $(there 'unibusctl --version')"

	export UNIBUS_PORT_OFFSET=${UNIBUS_PORT_OFFSET:-700} UNIBUS_RUN_DIR=$work/run
	at_exit "${bin@Q}/unibus-local down"
	quietly "$bin/unibus-local" up
	profile=$work/run there 'unibusctl room create ops'
	join=$(profile=$work/run there 'unibusctl invite create --handle alice --room ops:writer')
	there "$join"

	for from in web git; do
		mkdir "$work/empty/$from"
		awk '/^```/ { if (open) exit; open = $0 == "```go"; next } open' docs/rooms/go-sdk.md >"$work/empty/$from/main.go"
	done
	there 'cd web && go mod init hello && go get unibus.internal/bus@latest'
	heard web
	echo "the SDK from a web server: $(<"$work/said")"
	! grep '^unibus.internal ' "$work/empty/web/go.sum" || fail "the SDK needs the programs' module"

	# The programs' module is published for unibusctl alone.
	mkdir "$work/empty/foreign"
	printf 'package main\nimport _ "unibus.internal/internal/wording"\nfunc main() {}\n' >"$work/empty/foreign/main.go"
	there "cd foreign && go mod init foreign && go mod edit -require unibus.internal@$version && go mod tidy"
	there 'cd foreign && ! go build . 2>refusal && grep "use of internal package" refusal'

	# Nobody has this name, so git asks the repository on this machine.
	git clone -q --bare "$repo" "$work/git/unibus.git"
	for tag in "$version" "bus/$version"; do git -C "$work/git/unibus.git" tag -f "$tag" HEAD >/dev/null; done
	for scheme in https http git+ssh ssh git; do
		HOME=$work/home git config --global --add "url.file://$work/git/.insteadOf" "$scheme://git.invalid/team/"
	done
	sources="export GOPRIVATE=git.invalid"
	there "cd git && go mod init hello &&
		go mod edit -require unibus.internal/bus@$version -replace unibus.internal/bus=git.invalid/team/unibus.git/bus@$version && go mod tidy"
	heard git
	echo "the SDK from a git repository: $(<"$work/said")"
}
