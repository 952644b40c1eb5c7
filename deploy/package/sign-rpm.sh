#!/usr/bin/env bash
# usage: sign-rpm.sh KEY [RPM...]
# Signs the packages in place with KEY, the fingerprint or address of a secret key of gpg, and
# prints the public key. The signature has the time SOURCE_DATE_EPOCH, so that an RSA or Ed25519
# key makes the same bytes again.
set -euo pipefail

key=$1
shift
fail() { echo "release: $*" >&2; exit 2; }
keys=
[[ -z $key ]] || keys=$(gpg --batch --with-colons --list-secret-keys -- "$key" 2>/dev/null) || true
[[ $(grep -c '^sec' <<<"$keys") == 1 ]] ||
	fail "RPM_KEY=ID must name one secret key of gpg, which signs the .rpm files: gpg --quick-generate-key ID rsa4096 sign never"
fingerprint=$(awk -F: '$1 == "fpr" { print $10; exit }' <<<"$keys")

# A signature must not be older than the key or its latest self-signature.
time=$(awk -F: -v time="$SOURCE_DATE_EPOCH" '$1 ~ /^(sec|ssb|uid)$/ && $6 > time { time = $6 } END { print time }' <<<"$keys")
options=(--digest-algo sha256 --faked-system-time "$time!")
if (($#)); then
	said=$(rpmsign --addsign --define "__gpg $(command -v gpg)" --define "_gpg_name $fingerprint" \
		--define "_gpg_sign_cmd_extra_args ${options[*]}" "$@" 2>&1) || fail "rpmsign: $said"
else
	said=$(gpg "${options[@]}" --local-user "$fingerprint" --output /dev/null --yes --detach-sign 2>&1 <<<trial) ||
		fail "RPM_KEY cannot sign: $said"
fi
gpg --batch --armor --export-options export-minimal --export "$fingerprint"
