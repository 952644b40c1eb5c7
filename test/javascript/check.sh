#!/usr/bin/env bash
# usage: check.sh DIR
# Lints every JavaScript file that the file exempt does not list, and type-checks those
# that are no tests, by their JSDoc types. DIR gets ESLint and TypeScript. Without npm it
# says SKIP.
set -euo pipefail

command -v npm >/dev/null || { echo "SKIP javascript: there is no npm (it comes with Node.js 26)"; exit 0; }
mkdir -p "$1"
tools=$(cd "$1" && pwd)
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../.."

if ! cmp -s "$here/package-lock.json" "$tools/installed"; then
	cp "$here"/package{,-lock}.json "$tools/"
	npm ci --silent --ignore-scripts --no-audit --no-fund --prefix "$tools"
	cp "$here/package-lock.json" "$tools/installed"
fi
cp "$here/eslint.config.js" "$tools/" # where its imports are found

mapfile -t files < <(git ls-files --cached --others --exclude-standard '*.js' '*.mjs' '*.cjs' | grep -vxFf "$here/exempt")
"$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.js" --max-warnings 0 "${files[@]}"

mapfile -t sources < <(printf '%s\n' "${files[@]}" | grep -vE '^test/|/testdata/|\.test\.[cm]?js$')
((${#sources[@]})) || exit 0
# tsc also checks the exempt files that a new one imports, and cannot be told not to. Each
# finding begins with its file, and goes on in indented lines.
status=0
found=$("$tools/node_modules/.bin/tsc" --allowJs --checkJs --noEmit --strict --pretty false --skipLibCheck --target es2026 \
	--module preserve --moduleDetection force --lib es2026,dom --typeRoots "$tools/node_modules/@types" --types node "${sources[@]}") || status=$?
[[ $status == 0 || -n $found ]] || exit "$status"
awk -F'(' 'NR == FNR { exempt[$0]; next } /^[^ ]/ { show = !($1 in exempt) } show { print; bad = 1 } END { exit bad }' "$here/exempt" - <<<"$found"
