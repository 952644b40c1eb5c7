package controls

// backupControls guard state backups, the export of the audit log, and the files of others.
var backupControls = []Control{
	{
		"offsite-path", "a line of the inventory sends ops.nk to the nodes",
		[]Edit{{"cli/unibusctl/internal/ops/inventory/backup_settings.go", `if !wordPattern.MatchString(name) {`, `if false {`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/inventory", Name: "TestBackupSettings"}},
	},
	{
		"offsite-key", "the key that decrypts backups comes onto the nodes",
		[]Edit{{"cli/unibusctl/internal/ops/nodeconf/backups.go", `case bytes.Contains(`, `case false && bytes.Contains(`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/nodeconf", Name: "TestBackupFiles"}},
	},
	{
		"command-printable", "a plan cannot show all of the backup command",
		[]Edit{{"cli/unibusctl/internal/ops/inventory/backup_settings.go", `return !unicode.IsPrint(r)`, `return false && !unicode.IsPrint(r)`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/inventory", Name: "TestBackupSettings"}},
	},
	{
		"state-older", "an older state backup brings back a user whom the backup has revoked",
		[]Edit{{"internal/control/rescue/combine.go", "if isOlder(state, full) {", "if false {"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestCombineRefusesOlderState"}},
	},
	{
		"state-cluster", "the users of another cluster get this one's messages",
		[]Edit{{"internal/control/rescue/combine.go", "if !sameCluster(full, state) {", "if false {"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestCombineRefusesAnotherCluster"}},
	},
	{
		"state-expiry", "an expiry that an admin has shortened passes for a routine write, and is not copied",
		[]Edit{{"internal/control/access/digest.go", "if u.ExpiresAt != nil && u.ExpiresAt.Equal(identity.Expiry(sso)) {", "if u.ExpiresAt != nil {"}},
		[]Test{{Dir: "internal/control/access", Name: "TestDigestIgnoresOnlyRoutineWrites"}},
	},
	{
		"state-newest", "a slow node's file buries a newer one with a revoke",
		[]Edit{{"cli/unibusctl/internal/data/backup/state.go", "if current.Name != before.Name {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestSlowCopyNeverBuriesANewerOne"}},
	},
	{
		"state-pending", "a grant that a failed command has delivered stays in the newest file after it is taken back",
		[]Edit{{"cli/unibusctl/internal/data/backup/state.go", "cursor = s.markPending(ctx, cursor, oldestChange)", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestFailedCopyIsRepeatedAfterARevert"}},
	},
	{
		"state-unread", "a command that stores nothing silences the alert",
		[]Edit{{"cli/unibusctl/internal/data/backup/upload.go", "unread > 0 {", "unread < 0 {"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestUploadCountsOnlyIfTheCommandStoredEverything"}},
	},
	{
		"copy-pipe", "a copy that has failed within a pipe counts",
		[]Edit{{"cli/unibusctl/internal/data/backup/upload_checks.go", "-E -o pipefail -c", "-E -c"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestUploadToNowhereFails"}},
	},
	{
		"copy-vanishes", "a copy in a directory that systemd deletes counts",
		[]Edit{{"cli/unibusctl/internal/data/backup/upload.go", "checkNotLeftIn(c.ScratchDirs, name, size)", "nil"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestUploadToNowhereFails"}},
	},
	{
		"handover-short", "a follower that lacks messages becomes the only replica of a restored stream",
		[]Edit{{streamIODir + "/handover.go", "lost > 0 {", "lost > w.Messages {"}},
		[]Test{{Dir: accountsDir, Name: "TestShortFollowerIsCaught", WantMessage: "have removed 1 of them"}},
	},
	{
		"backup-renamed", "an old backup under a new name brings back revoked users",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/catalog.go", "c.CreatedAt = head.CreatedAt", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestChoiceAtAnotherSite"}},
	},
	{
		"merge-warns", "a merge of a newer backup leaves a suspended user active without a word",
		[]Edit{{"internal/control/rescue/restore.go", "plan.widerAccess = findWiderAccess(snap, live, plan)", ""}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestMergeReportsWiderAccess"}},
	},
	{
		"backup-account", "a backup key that names no application account is not refused",
		[]Edit{{"services/authcallout/internal/callout/backup.go", `return backupLogin{}, denyOutcome("backup_without_account")`, ""}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestBackupKeyEntersOnlyApplicationAccounts"}},
	},
	{
		"restore-stranded", "a failed upload deletes a stream that may have taken messages, and has lost its leader",
		[]Edit{{streamIODir + "/cleanup.go", "return !mayHaveWholeArchive", "return true"}},
		[]Test{{Dir: streamIODir, Name: "TestFailedUploadRemovesOnlyItsOwn"}},
	},
	{
		"restore-interest", "a follower of a restored interest stream removes a message that a consumer still needs",
		[]Edit{{streamIODir + "/interim.go", "if w.suspendsInterestRetention() {", "if false {"}},
		[]Test{{Dir: streamIODir, Name: "TestInterimSettings"}},
	},
	{
		"restore-zero-state", "a restored consumer at the start of its stream skips its backlog when another server leads it",
		[]Edit{{streamIODir + "/consumers.go", "consumer.markStarted(derived)", "derived"}},
		[]Test{{Dir: "test/accounts", Name: "TestRestoredConsumersChooseNoNewStart", WantMessage: "has skipped"}},
	},
	{
		"restore-identity", "a stream that sources a restored one copies everything again when leaders change",
		[]Edit{{streamIODir + "/interim.go", "return w.finalConfig().Replicas > 1", "return false"}},
		[]Test{{Dir: "test/accounts", Name: "TestStreamIsMovedInAndRestored", WantMessage: "want the new order"}},
	},
	{
		"restore-threshold", "a consumer expires during a restore, and takes its messages along",
		[]Edit{{streamIODir + "/consumer_settings.go", "original.InactiveThreshold + holdTime", "original.InactiveThreshold"}},
		[]Test{{Dir: "test/accounts", Name: "TestNoConsumerExpiresBeforeTheEnd", WantMessage: "consumer not found"}},
	},
	{
		"restore-majority", "a restore calls a stream restored that only one of its three replicas has",
		[]Edit{{streamIODir + "/replicas.go", "complete == respondingNodes && complete > replicas/2", "complete == respondingNodes"}},
		[]Test{{Dir: streamIODir, Name: "TestRestoreWaitsForEachReplicaThatAnswers"}},
	},
	{
		"restore-mirror", "a restored mirror skips the first new messages of its work queue",
		[]Edit{{"cli/unibusctl/internal/data/backup/account_origins.go", "last = max(last, s.LastSeq)", "last = max(last, 0)"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestQueueContinuesAfterItsMirrors"}},
	},
	{
		"backup-reads", "the key of the nightly backup, which is on every node, can delete the streams of accounts",
		[]Edit{{"services/authcallout/internal/callout/backup.go", "if slices.Contains(keys.Restore, identity.User.NKey()) {", "if true {"}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestBackupKeyHasOnlyItsRights"}},
	},
	{
		"backup-replaced", "a key that is written during a backup has no value after the restore",
		[]Edit{{"cli/unibusctl/internal/data/backup/account_save.go", "err = c.addReplacements(ctx, start.State.LastSeq)", ""}},
		[]Test{{Dir: "test/accounts", Name: "TestBackupAmidWrites", WantMessage: "keys, want 180"}},
	},
	{
		"restore-sources", "a stream with sources has all their messages twice after a restore",
		[]Edit{{streamIODir + "/sources.go", "return WithoutSourceIdentity(m)", "return m"}},
		[]Test{{Dir: "test/accounts", Name: "TestRestoredStreamsGoOn", WantMessage: "SOURCED: context deadline exceeded: {Msgs:11"}},
	},
	{
		"backup-gap", "a backup lacks messages that two replicas hold, and ends with 0",
		[]Edit{{"cli/unibusctl/internal/data/backup/account_replicas.go", "if r.isObviouslyComplete(copied) {", "if true {"}},
		[]Test{{Dir: "test/accounts", Name: "TestBackupBesideDamage", WantMessage: "stream FLIPPED: 100 messages"}},
	},
	{
		"backup-outvoted", "a backup makes a replica the leader that may have deleted messages back",
		[]Edit{{"cli/unibusctl/internal/data/backup/account_replicas.go", "case len(groups[followerHasMore]) > 0 && len(groups[followerAgrees]) > 0:", "case false:"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestGapVerdicts"}},
	},
	{
		"backup-keep", "incomplete backups displace the last complete one",
		[]Edit{{"cli/unibusctl/internal/data/backup/prune.go", "i >= keep && file.isSupersededBy(kept)", "i >= keep"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestPruneKeepsTheNewestCompleteBackup"}},
	},
	{
		"backup-gaps", "an incomplete backup with the newest copy of a stream is deleted",
		[]Edit{{"cli/unibusctl/internal/data/backup/prune.go", " && p.gaps.containsAll(missingInAll)", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestBackupSequences", WantMessage: "the newest copy of"}},
	},
	{
		"backup-space", "a stream that stays unreadable fills the disk with backups",
		[]Edit{{"cli/unibusctl/internal/data/backup/prune.go", "return len(p.gaps) > 0 &&", "return false &&"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestBackupSequences", WantMessage: "wastes space"}},
	},
	{
		"backup-pipe", "a backup into a pipe that pauses loses its snapshot",
		[]Edit{{streamIODir + "/snapshot.go", "keepAliveInterval = time.Second", "keepAliveInterval = time.Hour"}},
		[]Test{{Dir: "test/accounts", Name: "TestBackupIntoSlowPipe", WantMessage: "has something twice"}},
	},
	{
		"restore-start", "a restored consumer gets the stream's whole history",
		[]Edit{{streamIODir + "/starts.go", "resumeAfter, warning = s.findStart()", ""}},
		[]Test{{Dir: streamIODir, Name: "TestConsumersBeginWhereTheyBegan"}},
	},
	{
		"restore-tokens", "a restore lets a login token work again that has leaked and was revoked",
		[]Edit{{"internal/control/rescue/tokens.go", `if token.Ended == "" && !entry.Revived {`, "if false {"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRestoreRevivesTokensOnlyOnRequest"}},
	},
	{
		"repair-tokens", "a repair from an old copy decides about login tokens without the operator",
		[]Edit{{"cli/unibusctl/internal/data/backup/repair_tokens.go", "if choice == nil && len(tokens) > 0 {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestRepairAsksAboutTokens"}},
	},
	{
		"export-restore", "an export skips the start of the audit log of a restored cluster",
		[]Edit{{"cli/unibusctl/internal/access/auditexport/export.go", "case e.wasLogReplaced(overlap):", "case false:"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/auditexport", Name: "TestExportStartsAgainAfterARestore"}},
	},
	{
		"export-restart", "a forged line hides that the end of an exported audit log was cut off",
		[]Edit{{"internal/control/audit/file.go", "report.OK = false\n\t\treport.Findings = slices.Concat(earlier.Findings, report.Findings)", ""}},
		[]Test{{Dir: "internal/control/audit", Name: "TestFileWithARestart"}},
	},
	{
		"export-neighbours", "an export cuts a file beside its own",
		[]Edit{{"cli/unibusctl/internal/access/auditexport/cursor.go", "!rotatedSuffix.MatchString(suffix) ||", `suffix == "" ||`}},
		[]Test{{Dir: "cli/unibusctl/internal/access/auditexport", Name: "TestExportLeavesNeighboursAlone"}},
	},
	{
		"partial-backup", "a drill or recovery takes a backup without messages for a complete one",
		[]Edit{{"cli/unibusctl/internal/data/backup/scope.go", "if !s.Messages {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestPartialBackupsArePassedOver", WantMessage: "the messages come from"}},
	},
	{
		"special-files", "root replaces /dev/null by a file with a secret",
		[]Edit{{"cli/unibusctl/internal/localfile/pending.go", "if isSpecialFile(path) {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/localfile", Name: "TestWriteFileReplacesNoPipeOrStream"}},
	},
}
