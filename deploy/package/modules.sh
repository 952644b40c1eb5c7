#!/usr/bin/env bash
# usage: modules.sh VERSION DAY OUT
# Writes the SDK, and unibusctl with the modules that it needs, into OUT as the files of a GOPROXY.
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
# Each module comes after those that it needs.
for module in bus docs deploy/monitoring deploy/systemd internal cli/unibusctl; do
	source=$work/${module##*/} at=$out/unibus.internal/$module/@v
	cp -r "$module" "$source"
	# go install refuses a module that replaces another, and no proxy has the version v0.0.0.
	while read -r needed; do
		[[ -f $out/$needed/@v/$version.zip ]] || { echo "release: $module needs $needed, which modules.sh does not publish" >&2; exit 1; }
		go mod edit -dropreplace="$needed" -require="$needed@$version" "$source/go.mod"
	done < <(sed -nE 's|^(require)?[[:space:]]+(unibus\.internal/[^ ]+) v.*|\2|p' "$module/go.mod")
	mkdir -p "$at"
	cp "$source/go.mod" "$at/$version.mod"
	"$work/modzip" "unibus.internal/$module" "$version" "$source" >"$at/$version.zip"
	printf '{"Version":"%s","Time":"%sT00:00:00Z"}\n' "$version" "$day" >"$at/$version.info"
	echo "$version" >"$at/list"
done
