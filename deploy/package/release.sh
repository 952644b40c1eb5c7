#!/usr/bin/env bash
# usage: release.sh VERSION KEY OUT TOOLS
# Makes everything that a release publishes, in OUT, and says what to tag. KEY is a private
# key of ssh-keygen. It publishes nothing.
#
# RPM_KEY    the key of gpg that signs the .rpm files
# PLATFORMS  only these, such as "linux/amd64 windows/arm64", to try a change quickly
#
# Two machines make the same bytes from one commit, with git or from a source archive: the
# date comes from NEWS.md, the Go release from tools.mk, and no path or setting of the
# machine gets into a program.
set -euo pipefail
cd "$(dirname "$0")/../.."

version=$1 key=$2 out=$3 tools=$4
fail() { echo "release: $*" >&2; exit 2; }
[[ $version =~ ^v1\.[0-9]+\.[0-9]+(-rc\.[0-9]+)?$ ]] || fail "VERSION=$version is not like v1.2.3 or v1.2.3-rc.1"
[[ -f $key ]] || fail "KEY=FILE names the private key that signs: ssh-keygen -t ed25519 -f FILE makes one"
day=$(sed -nE "s/^## ${version//./\\.} \(([0-9]{4}-[0-9]{2}-[0-9]{2})\)\$/\1/p" NEWS.md)
[[ -n $day ]] || fail "NEWS.md has no heading \"## $version (YYYY-MM-DD)\""
all='linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64 windows/arm64'
host=$(go env GOHOSTARCH)
for platform in ${PLATFORMS:=$all}; do [[ " $all " == *" $platform "* ]] || fail "PLATFORMS has $platform, which is not one of: $all"; done
wanted() { [[ " $PLATFORMS " == *" $1 "* ]]; }
wanted "linux/$host" || fail "PLATFORMS needs linux/$host, whose programs write the manual pages"
if [[ -e .git ]]; then
	[[ -z $(git status --porcelain) ]] || fail "there are changes without a commit: git status"
	tagged=$(git rev-parse HEAD)
fi
# These directories are copied whole, with the files that git ignores.
shipped=(bus cli deploy docs internal services)
stray=$(
	find "${shipped[@]}" ! -type d \( -name '*.nk' -o -name '*.nk.trust' -o -name '*.key' -o -name '*.pem' -o -name '*.creds' \)
	grep -rlE '^(-----BEGIN [A-Z ]*PRIVATE KEY|S[UAO][A-Z2-7]{56}$)' "${shipped[@]}" || true
	[[ ! -e .git ]] || git ls-files --others --directory --no-empty-directory -- "${shipped[@]}"
)
[[ -z $stray ]] || fail "keys or ignored files would be published. Move them away:"$'\n'"$(sort -u <<<"$stray")"

SOURCE_DATE_EPOCH=$(date -u -d "$day" +%s)
export SOURCE_DATE_EPOCH TZ=UTC LC_ALL=C GOWORK=off CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0 GOEXPERIMENT=''
export GOFLAGS='-trimpath -buildvcs=false -tags=urfave_cli_no_docs,urfave_cli_no_suggest'
pinned() { sed -nE "s/^$1 *:= *//p" tools.mk; }
GOTOOLCHAIN=$(pinned GO_VERSION)
export GOTOOLCHAIN
deploy/package/sign-rpm.sh "${RPM_KEY:-}" >/dev/null # fails before the long build, if it must
plain=${version#v}
work=$(mktemp -d)
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT
rm -rf "$out"
mkdir -p "$out"
out=$(cd "$out" && pwd)

build() { # DIR OS ARCH FILE
	(cd "$1" && GOOS=$2 GOARCH=$3 go build -ldflags "-w -X main.version=$version" -o "$4" .)
}

# fetch PACKAGE VARIABLE ARCH DIR: builds a program of others, at the version in tools.mk.
fetch() {
	GOMODCACHE=$(go env GOMODCACHE) GOPATH=$work/go GOBIN='' GOOS=linux GOARCH=$3 go install "$1@$(pinned "$2")"
	find "$work/go/bin" -type f -exec mv {} "$4/" \;
}

archive() { deploy/package/pack.sh "$work" "$1" | gzip -9n >"$out/$1.tar.gz"; }

# describe PLATFORM PROGRAM...: writes the software bill of materials of each program.
describe() {
	local dir=$work/unibus-$plain-sbom/${1/\//-} program
	mkdir -p "$dir"
	for program in "${@:2}"; do
		deploy/package/sbom.sh "$tools/cyclonedx-gomod" "$version" "$program" >"$dir/${program##*/}.cdx.json"
	done
}

# The packages, and an archive with all programs that is laid out as a checkout is after make
# build. The programs of this machine write the manual pages of both architectures, so they come first.
for arch in "$host" $([[ $host == arm64 ]] && echo amd64 || echo arm64); do
	wanted "linux/$arch" || continue
	name=unibus-$plain-linux-$arch
	bin=$work/$name/bin
	build cli/unibusctl linux "$arch" "$bin/unibusctl"
	build services/membership linux "$arch" "$bin/unibus-membership"
	build services/authcallout linux "$arch" "$bin/unibus-authcallout"
	fetch github.com/nats-io/nats-server/v2 NATS_SERVER_VERSION "$arch" "$bin"
	fetch github.com/nats-io/natscli/nats NATSCLI_VERSION "$arch" "$bin"
	deploy/package/build.sh "$bin" "$out" "$version" "$tools/nfpm" "$arch" "$work/unibus-$plain-linux-$host/bin"
	deploy/package/notices.sh "$bin"/* >"$work/$name/NOTICES.txt"
	describe "linux/$arch" "$bin"/*
	cp -r --parents README.md NEWS.md CONTRIBUTING.md ARCHITECTURE.md deploy/{haproxy,hooks,monitoring,nats,systemd} "$work/$name"
	find docs \( -name '*.md' -o -name '*.png' -o -name '*.json' \) -exec cp --parents -t "$work/$name" {} +
	archive "$name"
done
deploy/package/sign-rpm.sh "$RPM_KEY" "$out"/*.rpm >"$out/RPM-GPG-KEY-unibus"
digest=$(deploy/package/image.sh "$out/unibus-$plain-image.tar" "$version" "$work"/unibus-"$plain"-linux-*/bin)

# unibusctl alone. Nobody has run it on macOS and Windows yet.
for platform in $PLATFORMS; do
	system=${platform%/*} arch=${platform#*/}
	name=unibusctl-$plain-$system-$arch file=unibusctl
	[[ $system == linux ]] || name+=-untried
	[[ $system != windows ]] || file+=.exe
	build cli/unibusctl "$system" "$arch" "$work/$name/$file"
	deploy/package/notices.sh "$work/$name/$file" >"$work/$name/NOTICES.txt"
	describe "$platform" "$work/$name/$file"
	archive "$name"
done
archive "unibus-$plain-sbom"

# The manual as a web site.
make --no-print-directory --silent site
cp -r bin/site "$work/unibus-$plain-site"
archive "unibus-$plain-site"

deploy/package/modules.sh "$version" "$day" "$out/go"

cd "$out"
find . -type f -printf '%P\n' | sort | xargs sha256sum >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
ssh-keygen -q -Y sign -n unibus -f "$key" SHA256SUMS
for platform in $all; do
	wanted "$platform" || { printf '\n%s has only %s. Do not publish it.\n' "$out" "$PLATFORMS"; exit; }
done
cat <<END

$out is ready. To publish $version:
  git tag $version ${tagged:-COMMIT} && git tag bus/$version ${tagged:-COMMIT} && git push origin $version bus/$version
  copy go/ to the web server, but add the line of each go/.../@v/list to the list that is there
  skopeo copy --all --preserve-digests oci-archive:$out/unibus-$plain-image.tar docker://REGISTRY/unibus:$plain
The digest of the image: $digest
Whoever has your public key verifies the files, with "release KEY" as a line of the file signers:
  ssh-keygen -Y verify -f signers -I release -n unibus -s SHA256SUMS.sig <SHA256SUMS && sha256sum -c SHA256SUMS
Your public key: $(ssh-keygen -y -P '' -f "$key" 2>/dev/null || echo "in $key.pub")
END
