#!/usr/bin/env bash
# usage: sbom.sh CYCLONEDX_GOMOD VERSION PROGRAM
# Prints the software bill of materials of a program, as CycloneDX in JSON. VERSION is that of
# unibus. The same program gives the same bytes on every machine.
set -euo pipefail

(($# == 3)) || { echo "usage: sbom.sh CYCLONEDX_GOMOD VERSION PROGRAM" >&2; exit 2; }
tool=$1 version=$2 program=$3

built=$(go version -m "$program")
setting() { sed -nE "s/^\tbuild\t$1=//p" <<<"$built"; }
own_version=()
if grep -qP '^\tmod\tunibus\.internal\t' <<<"$built"; then own_version=(-version "$version"); fi

# The tool takes the platform from its environment, names a module of this repository by its relative
# path, and records its own checksums, which depend on the Go that has built it.
GOOS=$(setting GOOS) GOARCH=$(setting GOARCH) "$tool" bin -json -std -noserial -notimestamp "${own_version[@]}" "$program" |
	jq --arg version "$version" 'del(.metadata.tools[].hashes) | walk(
		if type == "string" then sub("\\./bus"; "unibus.internal/bus") | sub("\\(devel\\)"; $version) else . end)'
