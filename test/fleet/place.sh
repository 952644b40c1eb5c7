# shellcheck shell=bash
# shellcheck disable=SC2154,SC2016 # fleet.sh has the variables, and the nodes expand those of commands
# The other site as a bucket and as a mounted share: each ordinary mistake is refused or raises the alert, and one command restores
# a stream or the cluster from what the timers have made. fleet.sh sources this file.

for part in sites prometheus; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

declared_state() { (cd "$directory" && find nodes.env secrets -type f | sort | xargs sha256sum); }

# mistake WHAT WANTED PLACE [EDIT]: declaring the place, with that edit of rclone.conf, is refused and changes nothing.
mistake() {
	local before secret=()
	before=$(declared_state)
	mkdir -p "$work/edited"
	sed "${4:-}" "$work/rclone.conf" >"$work/edited/rclone.conf"
	[[ $3 == /* ]] || secret=(--backup-secret "$work/edited/rclone.conf")
	refuses "$2" alice backup declare --yes --backup-place "$3" "${secret[@]}"
	[[ $(declared_state) == "$before" ]] || fail "$1: the refused command has changed the cluster directory"
	step "refused: $1"
}

# raises_alert WHAT WANTED
raises_alert() {
	refuses "$2" alice backup now --node n2
	within 30 prints "$2" alice status
	wait_for_alert UnibusBackupNotCopied 60
	step "alert: $1"
}

copies_again() {
	prints 'read back and compared' alice backup now
	wait_for_no_alert UnibusBackupNotCopied 90
	within 30 prints 'was found at the backup destination' alice status
}

start_monitoring() {
	alice monitoring config --yes
	sed -i '/alert: UnibusBackup/,/for:/s/for: .*/for: 0s/' "$directory/monitoring/unibus.rules.yml"
	cp -a "$directory/monitoring" "$work/monitoring"
	start_prometheus "$work/monitoring"
}

bucket_mistakes() {
	mistake 'rclone is missing on one node' 'n3: rclone is not installed' offsite:unibus
	install_rclone 3
	mistake 'no colon' 'with its colon' offsite/unibus
	mistake 'a URL' 'cannot be a URL' s3://unibus
	mistake 'a mistyped remote' "find section in config file" ofsite:unibus
	mistake 'a mistyped bucket' NoSuchBucket offsite:unibsu
	mistake 'a wrong password' SignatureDoesNotMatch offsite:unibus s/offsite-password/expired-password/
	mistake 'a wrong key' InvalidAccessKeyId offsite:unibus 's/= backups/= nobody/'
	mistake 'https for http' 'HTTP response to HTTPS client' offsite:unibus s/http:/https:/
	mistake 'a remote on the own disk' "own disk" offsite:/var/tmp 's/= s3/= local/'
	open_bucket readable '"s3:GetObject","s3:ListBucket"'
	mistake 'credentials that only read' AccessDenied offsite:readable /access_key/d
	open_bucket writable '"s3:PutObject"'
	mistake 'credentials that only write' 'cannot be read back' offsite:writable /access_key/d
	refuses 'add --backup-secret rclone.conf' alice backup declare --yes --backup-place offsite:unibus
}

commands() {
	local copy='rclone --config rclone.conf rcat --s3-no-check-bucket --s3-no-head --size $UNIBUS_BACKUP_BYTES'
	alice backup declare --yes --backup-secret "$work/edited/rclone.conf" --backup-command "$copy"' offsite:writable/$UNIBUS_BACKUP_NAME'
	prints 'your upload command succeeded' alice backup now --node n2
	within 30 prints 'nothing was read back' alice status
	prints n2.backup alice backup list --backups offsite:writable --backup-secret "$work/rclone.conf"
	alice backup declare --yes --backup-command 'mkdir /tmp; cat >$UNIBUS_BACKUP_NAME; '"$copy"' offsite:writable/$UNIBUS_BACKUP_NAME <$UNIBUS_BACKUP_NAME'
	prints 'your upload command succeeded' alice backup now --node n2
	never_fired 'alertname=~".*Backup.*"'
	step "a command copies with credentials that only write, and status says that nothing was read back"
	alice backup declare --yes --backup-command "$copy"' offsite/writable/$UNIBUS_BACKUP_NAME'
	raises_alert 'a command without its colon' 'has left the backup in /run/'
	alice backup declare --yes --backup-command 'cat >/var/tmp/$UNIBUS_BACKUP_NAME'
	raises_alert 'a command that writes to a private directory' 'has left the backup in /var/tmp/'
	alice backup declare --yes --backup-command "$copy"' offsite:readable/$UNIBUS_BACKUP_NAME 2>&1 | tee -a log'
	raises_alert 'a command that fails within a pipe' 'the command failed'
}

# new_recovery_file NAME
new_recovery_file() {
	local said
	prints 'recovery file is outdated' alice status
	with_file alice create --out "$safe/$1"
	said=$(alice status 2>&1)
	[[ $said != *'recovery file'* ]] || fail "status still warns: $said"
}

declare_bucket() {
	alice backup declare --yes --backup-place offsite:unibus --backup-secret "$work/rclone.conf"
	copies_again
	new_recovery_file bucket.age
	sed -i s/offsite:unibus/offsite:unibsu/ "$directory/nodes.env"
	refuses NoSuchBucket alice cluster apply --yes
	sed -i s/offsite:unibsu/offsite:unibus/ "$directory/nodes.env"
	alice cluster apply --check
	step "refused: a mistyped bucket in the inventory"
	within 20 s3 purge offsite:unibus
	raises_alert 'the bucket was deleted' NoSuchBucket
	s3 mkdir offsite:unibus
	copies_again
}

deleted_consumer() {
	local advice
	program consumer rm ORDERS billing --force
	advice=$(alice restore --account shop --stream ORDERS --yes | grep 'nats consumer add')
	eval "${advice/| nats/| program}" >/dev/null
	prints billing program consumer ls ORDERS
}

# deleted_stream PLACE MESSAGES
deleted_stream() {
	local n
	let_timers_back_up "$1"
	prints "n3, $1" alice backup list
	prints "at $1" alice backup drill
	prints 'room ops with 1 message' alice backup extract --room ops --out "$work/ops-$2"
	prints 'there already' alice restore "$(alice backup list | awk '$2 == "full" { name = $1 } END { print name }')" --room ops --yes
	deleted_consumer
	program stream rm ORDERS --force
	prints "ORDERS with $2 messages and 1 consumer" alice restore --account shop --stream ORDERS --dry-run
	for n in 1 2 3; do on "$n" 'sudo sh -c "truncate -s -1 /var/lib/unibus-backup/declared/*.backup"'; done
	alice restore --account shop --stream ORDERS --yes
	prints 'order 20' program stream get ORDERS "$2"
	prints billing program consumer ls ORDERS
	step "one command has restored a deleted stream from $1, although the nodes' copies are damaged"
}

lose_everything() {
	local n
	for n in 1 2 3; do power_off "$n"; done
	for n in 1 2 3; do anew "$n"; done
	rm -r "$directory" "$work/alice/.config"
	for n in 1 2 3; do comes_up "$n" || fail "machine $n does not boot"; done
}

machines=(root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3)

# recover FILE FLAG...
recover() {
	with_file alice restore "$safe/$1" "${machines[@]}" --handle alice --revoked none --old-cluster lost --revive-tokens all "${@:2}"
}

lost_with_bucket() {
	lose_everything
	s3 copy offsite:unibus "$work/copies"
	refuses 'rclone is not installed' recover bucket.age
	install_rclone 1 2 3
	prints 'copied off the site to offsite:unibus' recover first.age --backups offsite:unibus --backup-secret "$work/rclone.conf" --dry-run
	tr '\n' ' ' <"$safe/bucket.age" >"$safe/pasted.age"
	recover pasted.age
	within 30 prints 'order 20' program stream get ORDERS 20
	step "one command has restored the lost cluster from the bucket, with a recovery file whose lines were joined"
}

share_mistakes() {
	local n
	mistake 'a directory that does not exist' 'is the share mounted?' /mnt/backups
	for n in 1 2 3; do mount_share "$n" backups; done
	mistake 'a relative path' 'or a mounted directory' mnt/backups
	mistake 'a temporary directory' 'mount the share below' /var/tmp/backups
	mistake 'a mistyped subdirectory' 'is missing' /mnt/backups/unibsu
	unmount_share 2
	on 2 'sudo chmod 777 /mnt/backups'
	mistake 'one node has not mounted it' "n2: /mnt/backups is on this node's own disk" /mnt/backups
	on 2 'sudo mount -t tmpfs tmpfs /mnt/backups'
	mistake 'a file system in memory' '(tmpfs)' /mnt/backups
	mount_share 2 backups allow_other,ro
	mistake 'a share that is read-only' 'Read-only file system' /mnt/backups
	mount_share 2 backups rw
	mistake 'a mount that only root can enter' 'closed to the user unibus-backup' /mnt/backups
	mount_share 2 closed allow_other,default_permissions
	mistake 'a directory of another owner' 'Permission denied' /mnt/backups
	mount_share 2 full
	mistake 'a full share' 'n2: ' /mnt/backups
	mount_share 2 other
	mistake 'another share on one node' 'the same place for all nodes' /mnt/backups
	mount_share 2 backups
}

# may_write PATHS: what the sandbox of backups opens on n2.
may_write() {
	[[ $(on 2 'systemctl show -P ReadWritePaths unibus-backup@full.service') == "$1" ]] || fail "backups may not write to exactly '$1'"
}

declare_share() {
	may_write ''
	alice backup declare --yes --backup-place /mnt/backups
	may_write -/mnt
	alice backup declare --yes --backup-place offsite:unibus --backup-secret "$work/rclone.conf"
	may_write ''
	alice backup declare --yes --backup-place /mnt/backups
	copies_again
	new_recovery_file share.age
	unmount_share 2
	raises_alert 'the share is not mounted any more' "own disk"
	[[ -z $(on 2 'ls -A /mnt/backups') ]] || fail "n2 has copied to its own disk"
	mount_share 2 backups
	copies_again
}

lost_with_share() {
	local n revive
	lose_everything
	for n in 1 2 3; do mount_share "$n" backups; done
	with_file alice restore "$safe/share.age" "${machines[@]}" --handle alice --revoked none --old-cluster lost 2>&1 | tee "$work/restore.log"
	read -ra revive < <(sed -n 's/.*To enable one that wasn.t revoked: unibusctl \(.*\) ID$/\1/p' "$work/restore.log")
	prints 'is revived' alice "${revive[@]}" all --yes
	within 30 prints 'order 20' program stream get ORDERS 40
	step "one command has restored the lost cluster from the share"
}

replaced_without_share() {
	power_off 3
	refuses 'cannot list the backups at n3' alice backup list
	prints 'a newer backup may be missed' alice restore --account shop --stream ORDERS --as OLD --dry-run
	anew 3
	comes_up 3 || fail "the new machine does not boot"
	within 60 alice cluster replace n3 deploy@10.77.0.3 --dry-run
	prints 'n3: /mnt/backups is missing' alice cluster replace n3 deploy@10.77.0.3 --yes
	step "a replacement goes on without the share, and says so"
}

lost_with_outdated_file() {
	lose_everything
	prints 'new backups do NOT leave the site' recover first.age --backups "$work/copies"
	within 30 prints 'order 20' program stream get ORDERS 20
	within 30 prints 'None has left the site' alice status
	step "a recovery file without the secret of the bucket restores the cluster from copies"
}

scenario() {
	s3_server
	install_rclone 1 2
	refuses 'n3: rclone is not installed' install_cluster --backup-place offsite:unibus --backup-secret "$work/rclone.conf"
	[[ -z $(ls -A "$directory") ]] || fail "the refused installation has written files"
	install_cluster
	open_shop
	alice room create ops --durable
	alice pub ops hello
	start_monitoring
	bucket_mistakes
	commands
	declare_bucket
	deleted_stream offsite:unibus 20
	lost_with_bucket
	file_server
	share_mistakes
	declare_share
	take_orders
	deleted_stream /mnt/backups 40
	lost_with_share
	replaced_without_share
	lost_with_outdated_file
}
