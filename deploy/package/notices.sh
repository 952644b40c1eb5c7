#!/usr/bin/env bash
# usage: notices.sh PROGRAM...
# Prints the licences and notices of Go and of every module that is linked into the programs.
# The list comes from the programs themselves, so it cannot be out of date. It fails if a
# module has no licence.
set -euo pipefail
export LC_ALL=C

(($#)) || { echo "usage: notices.sh PROGRAM..." >&2; exit 2; }
cache=$(go env GOMODCACHE)
modules=$(go version -m "$@" | awk '($1 == "mod" || $1 == "dep") && $2 !~ /^unibus\.internal(\/|$)/ { print $2 "@" $3 }' | sort -u)
[[ -n $modules ]] || { echo "notices: no modules are recorded in $*" >&2; exit 1; }

# section TITLE FILE
section() {
	printf '\n%s\n%s\n\n' ================================================================================ "$1"
	cat "$2"
}

# directory MODULE@VERSION: prints its place in the module cache, which writes A as !a.
directory() {
	local dir
	# shellcheck disable=SC2001 # bash cannot refer to the match
	dir=$cache/$(sed 's/[A-Z]/!\L&/g' <<<"$1")
	[[ -d $dir ]] || (cd / && go mod download "$1")
	echo "$dir"
}

cat <<END
unibus is for the use of those who run it.

The programs contain the following software of others, unchanged, under the licences below.

Go, with its standard library
$modules
END

# Distributions move Go's licence out of GOROOT. Its other modules have the same one.
go=$(go env GOROOT)/LICENSE
[[ -f $go ]] || go=$(directory "$(grep -m1 '^golang.org/x/' <<<"$modules")")/LICENSE
section 'Go: LICENSE' "$go"

for module in $modules; do
	dir=$(directory "$module")
	# A subdirectory with a licence of its own holds code that the module has taken from elsewhere.
	files=$(find "$dir" \( -name testdata -o -name '.*' \) -prune -o -type f ! -name '*.go' -regextype posix-extended \
		-iregex '.*/((un)?licen[cs]e|copying|copyright|notice|patents)[^/]*' -printf '%d %P\n' | sort | cut -d' ' -f2-)
	grep -qiE '^((un)?licen[cs]e|copying)[^/]*$' <<<"$files" || { echo "notices: $module has no licence in $dir" >&2; exit 1; }
	while read -r file; do section "$module: $file" "$dir/$file"; done <<<"$files"
done
