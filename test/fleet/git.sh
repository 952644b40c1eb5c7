# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Searches what Git would take for the contents of secrets, for the scenarios that source this file.

command -v git >/dev/null || skip "there is no git: make fleet installs it"

# secret_texts: prints a line for each secret on the laptops and in the safe, or for a long one each of its lines.
secret_texts() {
	{
		find "$work" -path "$work/n[1-4]" -prune -o -type f ! -name '*.pub' ! -name 'rclone.conf' \
			\( -path '*/secrets/*' -o -regex '.*\(\.\(nk\|key\|token\|secret\|age\)\|/passphrase\)' \) -exec grep -ahE '^[^#-].{19}' {} +
		sed -n 's/^pass = //p' "$work/rclone.conf"
	} 2>/dev/null || true # backups come and go meanwhile
}

# staged_secrets DIR: prints the files with a secret that git add -A stages there.
staged_secrets() {
	local git=(env -i PATH=/usr/bin:/bin git -C "$1")
	[[ -d $1/.git ]] || "${git[@]}" init -q
	"${git[@]}" add -A
	secret_texts >"$work/secret-texts"
	"${git[@]}" ls-files -z | env -C "$1" xargs -0r grep -alFf "$work/secret-texts" || true
}

# stages_no_secret DIR AFTER
stages_no_secret() {
	local found
	[[ -f $1/nodes.env ]] || return 0
	found=$(staged_secrets "$1")
	[[ -z $found ]] || fail "after $2, Git takes a secret in: $found"
}
