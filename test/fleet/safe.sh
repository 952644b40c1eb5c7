# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Operators who share a recovery file, for the scenarios that source this file.

alice() { laptop alice unibusctl "$@"; }
bob() { laptop bob unibusctl "$@"; }

# The safe is what survives the loss of every machine.
safe=$work/safe
mkdir -p "$safe"
(umask 077 && echo 'six words that nobody will guess' >"$safe/passphrase")

# with_file OPERATOR VERB ARGUMENT...: runs a recovery command with the passphrase.
with_file() { laptop "$1" unibusctl recovery "${@:2}" --passphrase-file "$safe/passphrase" --yes; }

# install_cluster FLAG...
install_cluster() {
	alice cluster init root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --handle alice --yes \
		--recovery-file "$safe/first.age" --recovery-passphrase-file "$safe/passphrase" "$@"
}

# prints WANTED COMMAND...: the command must succeed, and its output must contain WANTED.
prints() {
	local want=$1 out
	shift
	out=$("$@" 2>&1) || fail "$*: $out"
	grep -qF -- "$want" <<<"$out" || fail "$* has not said '$want': $out"
}
