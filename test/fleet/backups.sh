# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Declared backups, from cluster init to their removal, with rclone and a real Prometheus. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/offsite.sh"
# shellcheck source=/dev/null
source "$repo/test/fleet/prometheus.sh"

directory=$work/alice/cluster
declared=/var/lib/unibus-backup/declared

alice_runs() { laptop alice unibusctl "$@" >"$work/seen" 2>&1 || fail "unibusctl $*: $(<"$work/seen")"; }
has_seen() { grep -F -- "$1" "$work/seen" >/dev/null || fail "did not say '$1': $(<"$work/seen")"; }
status_says() { alice_runs status && has_seen "$1"; }
kept_on() { on "$1" "sudo ls $declared"; }
count_offsite() { find "$work/offsite" -name "$1" | wc -l; }
has_more_offsite() { (($(count_offsite "$1") > $2)); }

# set_inventory KEY=VALUE...: edits the inventory, and applies it.
set_inventory() {
	local line
	for line; do
		sed -i "/^${line%%=*}=/d" "$directory/nodes.env"
		echo "$line" >>"$directory/nodes.env"
	done
	alice_runs cluster apply --yes
}

# verify_newest_offsite PATTERN: decrypts that file, which must have the inventory.
verify_newest_offsite() {
	local signer
	signer=$(laptop alice unibusctl identity show secrets/membership-ctrl.nk --json | grep -o 'U[A-Z2-7]\{55\}')
	alice_runs backup verify "$(find "$work/offsite" -name "$1" | sort | tail -n 1)" --signer "$signer" --age-identity secrets/backup.key
	has_seen 'applied 2'
}

first_backup() {
	local n
	(umask 077 && echo 'a passphrase for this test' >"$work/passphrase")
	alice_runs cluster init root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --yes --recovery-passphrase-file "$work/passphrase" \
		--backup-command "$offsite_command" --backup-secret "$work/rclone.conf"
	has_seen 'made and verified a backup'
	for n in 1 2 3; do
		verify_newest_offsite "*-n$n.backup"
		! on "$n" 'sudo grep -rl AGE-SECRET-KEY /etc/unibus /var/lib/unibus-backup*' || fail "n$n can decrypt backups"
	done
	verify_newest_offsite '*.state'
	! grep -F -- "$(sed -n 's/^pass = //p' "$work/rclone.conf")" "$directory/nodes.env" || fail "the inventory has the password"
	within 20 status_says 'nothing was read back'
	step "cluster init has made the first backups, and both kinds are at the other site"
}

start_monitoring() {
	alice_runs monitoring config --yes
	sed -i '/alert: UnibusBackup/,/for:/s/for: .*/for: 0s/' "$directory/monitoring/unibus.rules.yml"
	start_prometheus "$directory/monitoring"
	within 40 has_series 'count(unibus_backup_offsite_age_seconds < 600) == 3'
}

has_room_offsite() { verify_newest_offsite '*.state' && has_seen "rooms $1,"; }

state_by_timer() {
	local rooms
	alice_runs room create ops --durable
	alice_runs pub ops hello
	alice_runs --direct backup create --out "$work/count.backup" --without-messages \
		--recipient "$(sed -n 's/^BACKUP_RECIPIENTS=//p' "$directory/nodes.env")"
	rooms=$(grep -oP 'rooms \K[0-9]+' "$work/seen")
	within 70 has_room_offsite "$rooms"
	step "a timer has copied a change of access"
}

retention() {
	local before
	sed -n 's/^BACKUP_RECIPIENTS=//p' "$directory/nodes.env" | on 2 'cat >/etc/unibus/backup.recipients'
	on 2 'systemctl -q enable --now unibus-backup.timer && systemctl start unibus-backup.service'
	before=$(count_offsite '*-n2.backup')
	for _ in 1 2 3; do alice_runs backup now --node n2; done
	[[ $(kept_on 2 | wc -l) == 2 ]] || fail "n2 keeps: $(kept_on 2)"
	has_more_offsite '*-n2.backup' $((before + 2)) || fail "the other site has: $(ls "$work/offsite")"
	verify_newest_offsite '*-n2.backup'
	has_seen '1 messages of 1 rooms'
	on 2 'ls /var/lib/unibus-backup/*.backup' >/dev/null || fail "the backup of the operator's own timer is gone"
	never_fired 'alertname=~".*Backup.*"'
	step "a node keeps two, and deletes none of the other site or of the operator's own timer"
}

too_little_space() {
	local before
	on 1 "cp -a $declared /var/tmp/kept && mount -t tmpfs -o size=4m tmpfs $declared && cp -a /var/tmp/kept/. $declared"
	head -c 5000000 /dev/urandom >"$work/large"
	alice_runs room put ops "$work/large"
	before=$(kept_on 1)
	refuses 'too little disk space' laptop alice unibusctl backup now --node n1
	[[ -n $before && $(kept_on 1) == "$before" ]] || fail "n1 had $before, and has $(kept_on 1)"
	(($(on 1 "du -sk $declared | cut -f1") < 500)) || fail "the failed backup still takes space"
	within 20 status_says 'too little disk space'
	wait_for_alert UnibusBackupFailed 60
	alice_runs cluster check
	on 1 "umount $declared"
	alice_runs backup now --node n1
	step "with too little space a backup fails, says so, and keeps the older ones"
}

failing_copy() {
	offsite_login expired >"$directory/secrets/offsite/rclone.conf"
	refuses 'cluster apply' laptop alice unibusctl backup now
	alice_runs cluster apply --yes
	refuses '401' laptop alice unibusctl backup now --node n3
	wait_for_alert UnibusBackupNotCopied 60
	status_says 'the last backup on n3 has not left the site'
	offsite_login offsite-password >"$directory/secrets/offsite/rclone.conf" # other bytes than at first, as a renewed one has
	set_inventory "BACKUP_COMMAND='$offsite_command --size \$UNIBUS_BACKUP_BYTES'"
	has_seen "$offsite_command --size"
	wait_for_no_alert UnibusBackupNotCopied 120
	wait_for_no_alert UnibusBackupFailed 60
	step "a failing copy raises its alert, and is repeated by itself"
}

replaced_node() {
	local before
	set_inventory BACKUP_NODES=n3
	power_off 3
	before=$(count_offsite '*-n3.backup')
	anew 3
	comes_up 3 || fail "the new machine does not boot"
	install_rclone 3
	alice_runs cluster replace n3 deploy@10.77.0.3 --yes
	within 120 has_more_offsite '*-n3.backup' "$before"
	within 20 verify_newest_offsite '*-n3.backup'
	step "the only node with backups is replaced, and the new one goes on"
}

stopped_timer() {
	local before
	before=$(count_offsite '*-n3.backup')
	set_inventory BACKUP_EVERY=1m
	within 120 has_more_offsite '*-n3.backup' "$before"
	on 3 'sudo systemctl stop unibus-backup@full.timer'
	within 40 has_series 'max(unibus_backup_problem) == 0'
	wait_for_no_alert UnibusBackupLate 40
	wait_for_alert UnibusBackupLate 180
	status_says 'a complete backup is overdue'
	step "a stopped timer raises its alert"
}

without_backups() {
	local n
	sed -i '/^BACKUP_/d' "$directory/nodes.env"
	alice_runs cluster apply --yes
	has_seen 'no more are made'
	for n in 1 2 3; do
		! on "$n" 'systemctl -q is-active unibus-backup@full.timer unibus-backup@state.timer' || fail "n$n still has a timer"
		! on "$n" 'sudo test -s /etc/unibus/creds/offsite.json' || fail "n$n still has the secrets of the other site"
		[[ -n $(kept_on "$n") ]] || fail "n$n has lost its backups"
	done
	on 2 'systemctl -q is-active unibus-backup.timer' || fail "the operator's own timer has stopped"
	within 20 status_says 'No backups are scheduled'
	within 60 has_no_series 'unibus_backup_problem or unibus_backup_uncopied_change_age_seconds or ALERTS{alertname=~".*Backup.*"}'
	step "without the declaration backups end, with a hint and no alert"

	offsite_login offsite-password >"$directory/secrets/offsite/rclone.conf"
	alice_runs backup declare --yes --backup-command "$offsite_command" --backup-secret secrets/offsite/rclone.conf
	on 1 'systemctl -q is-active unibus-backup@full.timer' || fail "the timer has not started"
	head -c 3000000 /dev/urandom >"$work/larger"
	alice_runs room put ops "$work/larger" # too much to fetch the whole backup
	alice_runs backup now --node n1
	has_seen 'made and verified'
	step "backup declare turns them on in a running cluster"
}

scenario() {
	other_site
	install_rclone 1 2 3
	first_backup
	start_monitoring
	state_by_timer
	retention
	too_little_space
	failing_copy
	replaced_node
	stopped_timer
	without_backups
}
