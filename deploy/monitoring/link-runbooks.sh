#!/bin/sh
# usage: link-runbooks.sh URL <unibus.rules.yml >rules.yml
# Points the runbook_url of each alert to the manual at URL, where you serve the site of the release.
# As shipped, the links are paths in the repository, which the receiver of an alert cannot open.
set -eu

if [ $# != 1 ] || [ "$(printf '%s' "$1" | wc -l)" != 0 ] ||
	! printf '%s\n' "$1" | grep -qxE 'https?://[][A-Za-z0-9.:-]+(/[A-Za-z0-9._~%+/-]*)?'; then
	echo "usage: link-runbooks.sh URL <unibus.rules.yml >rules.yml, with a URL such as https://wiki.example.org/unibus" >&2
	exit 2
fi
sed -E "s|(runbook_url: )docs/([^#]*)\.md|\1${1%/}/\2.html|"
