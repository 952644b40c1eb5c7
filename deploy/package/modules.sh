#!/usr/bin/env bash
# usage: modules.sh VERSION DAY OUT
# Writes the modules of the SDK and of the programs into OUT as the files of a GOPROXY.
# DAY, as YYYY-MM-DD, is the date of the release.
set -euo pipefail

(($# == 3)) || { echo "usage: modules.sh VERSION DAY OUT" >&2; exit 2; }
version=$1 day=$2
mkdir -p "$3"
out=$(cd "$3" && pwd)
cd "$(dirname "$0")/../.."
export GOWORK=off
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

(cd test && GOOS='' GOARCH='' go build -o "$work/modzip" ./cmd/modzip)

# publish MODULE DIR
publish() {
	local at=$out/$1/@v
	mkdir -p "$at"
	cp "$2/go.mod" "$at/$version.mod"
	"$work/modzip" "$1" "$version" "$2" >"$at/$version.zip"
	printf '{"Version":"%s","Time":"%sT00:00:00Z"}\n' "$version" "$day" >"$at/$version.info"
	echo "$version" >"$at/list"
}

publish unibus.internal/bus bus

mkdir "$work/product"
cp -r go.mod go.sum cli deploy docs internal services "$work/product"
# go install refuses a module that replaces another, and no proxy has the version v0.0.0.
go mod edit -dropreplace=unibus.internal/bus -require="unibus.internal/bus@$version" "$work/product/go.mod"
publish unibus.internal "$work/product"

# go install first looks for a module at each longer prefix of the package's path. It would give up at a storage bucket's 403,
# or install an older release that was a module of its own. An empty module sends it on to unibus.internal.
mkdir "$work/empty"
for prefix in unibus.internal/cli/unibusctl unibus.internal/cli; do
	echo "module $prefix" >"$work/empty/go.mod"
	publish "$prefix" "$work/empty"
done
