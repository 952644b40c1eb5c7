#!/usr/bin/env bash
# usage: image.sh FILE VERSION BIN...
# Writes the OCI image as an archive to FILE, and prints its digest. Each BIN has the programs
# for one architecture. Equal programs and an equal SOURCE_DATE_EPOCH give equal bytes.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
file=$1 version=$2
shift 2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Another release of Go may compress differently.
GOTOOLCHAIN=$(sed -nE 's/^GO_VERSION *:= *//p' "$here/../../tools.mk") GOWORK=off GOOS='' GOARCH='' \
	go build -C "$here/image" -o "$work/image" .
programs=()
for bin; do programs+=("$bin"/{unibusctl,unibus-membership,unibus-authcallout,nats-server}); done
"$here/notices.sh" "${programs[@]}" >"$work/copyright"
"$work/image" -out "$work/layout" -version "${version#v}" -time "$SOURCE_DATE_EPOCH" -notices "$work/copyright" "$@"
"$here/pack.sh" "$work/layout" oci-layout index.json blobs >"$file"
