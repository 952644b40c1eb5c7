# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Follows the hints about keys and certificates on a running cluster, and then the guides for an operator who leaves and for lost
# keys. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/safe.sh"

command -v openssl >/dev/null || skip "there is no openssl"

files=(--inventory nodes.env --secrets secrets --pki pki)
of_pki=(--inventory nodes.env --dir pki)
stage_files() { alice deploy stage "${files[@]}" --yes; }

# company_ca NAME DAYS [FLAG...]
company_ca() {
	laptop alice openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.crt" -days "$2" \
		-subj "/CN=$1" -addext keyUsage=critical,keyCertSign "${@:3}" 2>/dev/null
}

# follow WORDS COMMAND...: runs the first command that begins with WORDS among those that the failing COMMAND advises.
follow() {
	local out advised
	! out=$("${@:2}" 2>&1) || fail "has no advice: ${*:2}"
	read -ra advised < <(grep -o "unibusctl $1[^;]*" <<<"$out") || fail "does not advise $1: $out"
	laptop alice "${advised[@]}" --yes
}

expiring_company_ca() {
	local stage before
	before=$(started 1 'unibus-nats unibus-membership')
	company_ca expiring 5
	company_ca SUCCESSOR 3000
	company_ca intermediate 3000 -CA SUCCESSOR.crt -CAkey SUCCESSOR.key
	refuses "signed by another CA" alice pki rotate-ca --authority client --stage trust "${of_pki[@]}" --yes \
		--client-ca intermediate.crt --client-ca-key intermediate.key
	for stage in trust issue retire; do
		prints "recovery file is outdated" alice pki rotate-ca --authority client --stage "$stage" "${of_pki[@]}" --yes \
			--client-ca expiring.crt --client-ca-key expiring.key
	done
	prints "pki rotate-ca" alice pki renew "${of_pki[@]}"
	for stage in trust issue retire; do
		follow "pki rotate-ca --authority client --stage $stage" alice pki verify "${of_pki[@]}"
	done
	alice pki verify "${of_pki[@]}"
	alice --ca SUCCESSOR.crt pub ops 'under the successor'
	! alice --ca expiring.crt whoami 2>/dev/null || fail "the old CA still signs"
	[[ $(started 1 'unibus-nats unibus-membership') == "$before" ]] || fail "a service was restarted"
	step "the advice for a company's CA with five days left has led to its successor"
}

mistaken_force() {
	refuses "is outdated" with_file bob use "$safe/first.age" --handle bob
	with_file alice create --out "$safe/second.age"
	with_file bob use "$safe/second.age" --handle bob
	bob cluster apply --check

	alice pki init "${of_pki[@]}" --force >/dev/null
	refuses "recovery" stage_files
	with_file alice use "$safe/second.age" --handle alice
	alice cluster apply --check

	alice config init --dir secrets --force >/dev/null
	prints "does not know secrets/ops.nk" follow "config recover" stage_files
	laptop alice sh -c 'cp secrets/replaced/*/ops.nk secrets/replaced/*/sys.nk secrets'
	alice cluster apply --check

	rm "$work/alice/cluster/pki/n2/api.key"
	follow "pki issue" alice pki verify "${of_pki[@]}"
	alice cluster apply --yes
	alice pki status "${of_pki[@]}" --live --nodes >/dev/null
	step "no --force has lost a key, and the advised commands have mended the directory"
}

operator_leaves() {
	local stage
	alice user revoke bob --yes
	bob --direct user list >/dev/null
	for stage in trust issue retire; do
		prints "recovery file is outdated" alice config rotate all --stage "$stage" "${files[@]}" --yes
		alice cluster apply --yes
	done
	for stage in trust issue retire; do alice pki rotate-ca --authority cluster --stage "$stage" "${of_pki[@]}" --yes; done
	prints "recovery file is outdated" alice backup key --out secrets/backup-2.key
	laptop alice sed -i "s/^BACKUP_RECIPIENTS=.*/BACKUP_RECIPIENTS=$(<"$work/alice/cluster/secrets/backup-2.key.pub")/" nodes.env
	alice cluster apply --yes
	alice backup now
	! bob --direct user list 2>/dev/null || fail "the ops key of the leaver works"
	refuses "is outdated" with_file bob use "$safe/second.age" --handle robert
	step "an operator has left, and their keys open nothing"
}

lost_without_a_file() {
	local n
	rm -r "$work/alice/cluster/secrets"
	prints "systemctl restart unibus-nats unibus-authcallout" alice config recover --secrets secrets --inventory nodes.env --node n1
	stage_files
	for n in 1 2 3; do
		on "$n" 'sudo systemctl restart unibus-nats unibus-authcallout'
		alice cluster wait --timeout 3m
	done
	within 30 alice --direct user list

	alice pki init "${of_pki[@]}" --force >/dev/null
	for n in 1 2 3; do
		on "$n" 'sudo systemctl stop unibus.target unibus-membership unibus-authcallout unibus-nats'
		on "$n" 'sudo mv /etc/unibus/tls/client-ca.crt /etc/unibus/tls/cluster-ca.crt /root'
	done
	stage_files
	alice deploy start --inventory nodes.env --yes
	alice cluster wait --timeout 3m
	prints "under the successor" alice history ops
	step "the steps for lost secrets and for lost CAs keep the messages"
}

scenario() {
	install_cluster --name keys
	with_file bob use "$safe/first.age" --handle bob
	alice room create ops --durable
	expiring_company_ca
	mistaken_force
	operator_leaves
	lost_without_a_file
}
