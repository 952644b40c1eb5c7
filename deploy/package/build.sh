#!/usr/bin/env bash
# usage: build.sh BIN OUT VERSION NFPM [ARCH HOST]
# Makes the packages unibus and unibusctl in OUT, each as .deb and .rpm, from the
# programs in BIN. VERSION is what git describe says: see version.sh. From equal programs
# of one commit come equal packages. HOST has the same programs for this machine, if those
# in BIN are for another ARCH.
set -euo pipefail

bin=$(cd "$1" && pwd)
mkdir -p "$2"
out=$(cd "$2" && pwd)
nfpm=$4 arch=${5:-$(go env GOARCH)}
host=${6:-$bin}
cd "$(dirname "$0")/../.."

# The time of the commit. A source archive has no history, but its files have that time.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || stat -c %Y NEWS.md)}
export SOURCE_DATE_EPOCH
version=$(deploy/package/version.sh "$3" "$SOURCE_DATE_EPOCH")

STAGE=$(mktemp -d)
trap 'rm -rf "$STAGE"' EXIT
mkdir "$STAGE/bin"
cp "$bin"/{unibusctl,unibus-membership,unibus-authcallout,nats-server} "$STAGE/bin"

# page NAME LINE UNIT: a manual page of a service, its flags as it says them.
page() {
	local name=$1 does=$2
	{
		printf '.TH %s 8 "" "unibus" "unibus"\n.SH NAME\n%s \\- %s\n' "${name^^}" "${name//-/\\-}" "$does"
		printf '.SH SYNOPSIS\n.B %s\n[flags]\n.SH DESCRIPTION\n' "${name//-/\\-}"
		printf 'Runs on every node, as %s.service. Each flag has a variable, which the unit takes from\n' "${name//-/\\-}"
		printf '/etc/unibus/%s.env.\n.SH FLAGS\n' "${name#unibus-}"
		# "  -flag type", then its meaning behind a tab.
		"$host/$name" -help 2>&1 | sed -e 's/\\/\\e/g' -e 's/-/\\-/g' -e 1d \
			-e 's/^  \(\\-.*\)$/.TP\n.B \1/' -e 's/^[[:space:]]*\t//'
		printf '.SH EXIT STATUS\n.TP\n.B 0\nstopped\n.TP\n.B 69\ncannot listen\n.TP\n.B 78\n'
		printf 'wrong configuration: starting it again does not mend it\n'
		printf '.SH SEE ALSO\nunibusctl(1), /usr/share/doc/unibus/operate\n'
	} | gzip -9n >"$STAGE/$name.8.gz"
}
page unibus-membership 'the HTTPS API of a node, and its health'
page unibus-authcallout 'decides who may connect to the bus, and closes who may not'
"$host/unibusctl" manual | gzip -9n >"$STAGE/unibusctl.1.gz"
for shell in bash zsh fish; do "$host/unibusctl" completion $shell >"$STAGE/unibusctl.$shell"; done

mkdir "$STAGE/docs"
(cd docs && find . -name '*.md' -exec cp --parents -t "$STAGE/docs" {} +)
cp NEWS.md "$STAGE/docs"
chmod -R u=rwX,go=rX "$STAGE/docs"
find "$STAGE/docs" -exec touch -d "@$SOURCE_DATE_EPOCH" {} + # nfpm keeps the times in a tree

# A client needs only the user of pagers and forwarders.
for kind in sysusers tmpfiles; do grep -E '^[a-z].*unibus-(forward|proxy)' "deploy/systemd/$kind.d/unibus.conf" >"$STAGE/$kind.conf"; done

# package NAME PROGRAM...
package() {
	local name=$1 script kind said
	shift
	deploy/package/notices.sh "$@" >"$STAGE/copyright"
	for script in postinstall preremove postremove; do
		sed "s/^package=.*/package=$name/" "deploy/package/$script.sh" >"$STAGE/$script.sh"
	done
	# nfpm knows variables in some places only.
	sed -e "s|\${STAGE}|$STAGE|" -e "s|\${ARCH}|$arch|" -e "s|\${VERSION}|$version|" -e "s|\${PACKAGE}|$name|" \
		"deploy/package/$name.yaml" deploy/package/common.yaml >"$STAGE/nfpm.yaml"
	for kind in deb rpm; do
		said=$("$nfpm" package --config "$STAGE/nfpm.yaml" --packager "$kind" --target "$out/" 2>&1) || { echo "$said" >&2; exit 1; }
		grep '^created' <<<"$said"
	done
}
package unibus "$STAGE"/bin/*
package unibusctl "$STAGE/bin/unibusctl"
