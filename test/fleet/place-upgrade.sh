# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# The release FLEET_FROM, which knows no places, installs a cluster. Today's programs upgrade it, and declare a place. Until the
# upgrade is finished, a node may go back to that release, and must still copy its backups. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/sites.sh"

copies_of_n1() { alice backup list | grep n1.backup | grep -cF "$1"; }

# release_copies_to PLACE [FLAG...]
release_copies_to() {
	local before
	alice backup declare --yes --backup-place "$@"
	prints 'read back and compared' alice backup now --node n1
	before=$(copies_of_n1 "$1")
	install "$(older "$FLEET_FROM")/bin/unibusctl" "$work/n1/root/usr/bin/unibusctl"
	on 1 'sudo systemctl start unibus-backup@full-now unibus-backup@state-now'
	(($(copies_of_n1 "$1") > before)) || fail "the older release copies nothing"
	install "$bin/unibusctl" "$work/n1/root/usr/bin/unibusctl"
	step "a node that has gone back to the older release goes on copying to $1"
}

scenario() {
	local n
	s3_server
	install_rclone 1 2 3
	as_release install_cluster --units "$(older "$FLEET_FROM")/tree/deploy/systemd"
	prints "replace unibus-membership" alice cluster apply --programs --units "$repo/deploy/systemd" --yes --timeout 5m
	release_copies_to offsite:unibus --backup-secret "$work/rclone.conf"
	file_server
	for n in 1 2 3; do mount_share "$n" backups; done
	release_copies_to /mnt/backups
}
