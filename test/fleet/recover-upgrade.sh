# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# The release FLEET_FROM installs a cluster, and backs it up. Today's programs manage it from that release's directory, and after
# the loss of all machines bring it back with that release's recovery file and backups. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/recover.sh"

install_and_back_up() {
	local user
	install_cluster --units "$repo/deploy/systemd" --backup-command "$offsite_command" --backup-secret "$work/rclone.conf"
	alice account add shop --yes
	alice token create billing --account shop --yes >"$work/billing.token"
	alice monitoring config --yes
	cp "$work/alice/cluster/pki/client-ca.crt" "$work/ca.crt"
	program stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults >/dev/null
	program pub --jetstream orders.new 'order {{Count}}' --count 20 >/dev/null 2>&1
	alice room create ops --durable
	for user in carol mallory; do
		alice user add "$user" "$(alice identity new --out "$work/$user.nk" | awk '$1 == "nkey" { print $2 }')"
		alice room add ops "$user"
	done
	as_user mallory pub ops 'of the release'
	alice backup now
	alice user revoke mallory --yes
	# The first call may only wait for a run that the timer has begun.
	on 1 'systemctl start unibus-backup@state.service && systemctl start unibus-backup@state.service'
	cp -a "$work/offsite" "$work/released-backups"
	step "commit $FLEET_FROM has installed the cluster, and backed it up"
}

has_contents() {
	prints "of the release" as_user carol history ops
	prints "order 20" program stream get ORDERS 20
	prints revoked alice user show mallory
	! as_user mallory history ops 2>/dev/null || fail "the revoked user is back"
}

upgrade_from_its_directory() {
	prints "has the current keys" with_file alice verify "$safe/first.age"
	prints "replace unibus-membership" alice cluster apply --programs --units "$repo/deploy/systemd" --yes --timeout 5m
	alice account add stats --yes
	alice monitoring config --yes
	alice backup now
	alice cluster apply --check
	has_contents
	step "upgraded, changed and backed up from the release's directory"

	with_file bob use "$safe/first.age" --handle bob
	bob cluster apply --check
	step "a second operator has taken over with the release's recovery file"
}

restore_from_its_files() {
	local n
	for n in 1 2 3; do power_off "$n"; done
	for n in 1 2 3; do anew "$n"; done
	rm -r "$work/alice" "$work/bob"
	for n in 1 2 3; do comes_up "$n"; done
	install_rclone 1 2 3
	with_file alice restore "$safe/first.age" root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --backups "$work/released-backups" \
		--handle alice --revoked none --old-cluster lost --revive-tokens all --units "$repo/deploy/systemd"
	has_contents
	alice cluster apply --check
	step "restored from the release's recovery file and backups"
}

scenario() {
	other_site
	install_rclone 1 2 3
	as_release install_and_back_up
	upgrade_from_its_directory
	restore_from_its_files
}
