#!/usr/bin/env bash
# Lints the programs of this directory in C, Python, Ruby and Java. Only that in C needs its library
# for this. For a missing linter it says SKIP.
set -euo pipefail
cd "$(dirname "$0")"

has() {
	command -v "$1" >/dev/null && return
	echo "SKIP echo programs: there is no $1 (Debian: apt-get install $1)"
	return 1
}

if [[ ! -e /usr/include/nats/nats.h ]]; then
	echo "SKIP echo programs: there is no nats.c (Debian: apt-get install libnats-dev)"
elif has gcc; then
	gcc -fsyntax-only -Wall -Wextra -Werror echo.c
fi
if has mypy; then
	mypy --strict --ignore-missing-imports --no-error-summary --cache-dir /dev/null echo.py ../presets/calls.py
fi
if has ruby; then # its warnings do not change its exit code
	found=$(ruby -wc echo.rb 2>&1) || true
	[[ $found == "Syntax OK" ]] || { echo "$found"; exit 1; }
fi
if has checkstyle; then
	found=$(checkstyle -c checkstyle.xml Echo.java 2>&1) || { echo "$found"; exit 1; }
fi
