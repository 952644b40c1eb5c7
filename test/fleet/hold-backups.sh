# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Keeps a cluster whose timers have sent backups to an S3 server, so that a person can try the restores of the manual.

for part in sites hold; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

scenario() {
	s3_server
	install_rclone 1 2 3
	own_login alice
	own_login bob
	alice cluster init alice@10.77.0.{1,2,3} --handle alice --yes --backup-place offsite:unibus --backup-secret "$work/rclone.conf" \
		--recovery-file "$safe/recovery.age" --recovery-passphrase-file "$safe/passphrase"
	open_shop
	let_timers_back_up offsite:unibus
	declare -f program >"$work/functions"
	cat <<-END
		The admin alice has installed a cluster. Its account shop has the stream ORDERS, with 20 messages.
		$safe has recovery.age and its passphrase. With the functions below:
		  program stream ls     # the nats CLI, as a program of shop
	END
	hold_machines
}
