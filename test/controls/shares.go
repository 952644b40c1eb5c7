package controls

// shareControls has the controls for shares between application accounts.
var shareControls = []Control{
	{
		"share-of-reserved-subjects", "a share of > lets the importer delete the exporter's streams, and read its buckets and inboxes",
		[]Edit{{"bus/app_account_share.go", `if strings.IndexAny(pattern, "*>$_") == 0 {`, "if false {"}},
		[]Test{{Dir: "bus", Name: "TestSharesThatReachTooFarAreRefused"}},
	},
	{
		"share-passed-on", "an account reaches one with which no share connects it",
		[]Edit{{"internal/natsd/shareset/share_set.go", "s.From == first.To && wildcard", "false && wildcard"}},
		[]Test{{Dir: "internal/natsd/shareset", Name: "TestSharesThatConflictAreRefused"}},
	},
	{
		"share-by-hand", "a share that is typed into a node's files passes config check",
		[]Edit{{ctlDir + "/internal/ops/lint/shares.go", "if !l.isRenderedIn(list.file, l.setting(list.path)) {", "if false {"}},
		[]Test{{Dir: ctlDir + "/internal/ops/lint", Name: "TestSharesAreOnlyAsRendered"}},
	},
	{
		"share-with-its-account", "a share arrives with its account in one reload, and loses messages without an error",
		[]Edit{{ctlDir + "/internal/ops/inventory/shares.go", "if !isOnAllServers(account) {", "if false && !isOnAllServers(account) {"}},
		[]Test{{Dir: ctlDir + "/internal/ops/lint", Name: "TestShareNeedsItsAccountsFirst"}},
	},
	{
		"shared-source-after-restore", "a stream that sources through a share gets messages twice after a restore",
		[]Edit{{ctlDir + "/internal/data/backup/account_origins.go", "return s.From, o.Name", "return s.To, o.Name"}},
		[]Test{{Dir: "test/accounts", Name: "TestSharedCopiesAmidABackup", WantMessage: "MERGED has the orders"}},
	},
	{
		"shared-consumer-position", "after a restore, a mirror behind a share skips the messages that came during the backup",
		[]Edit{{ctlDir + "/internal/data/backup/account_shares.go", "early = append(early, earlyConsumer{share, info})", "_ = info"}},
		[]Test{{Dir: "test/accounts", Name: "TestSharedCopiesAmidABackup", WantMessage: "COPY has the orders"}},
	},
	{
		"share-ended-on-all", "the audit log calls a share ended while a silent server still has it",
		[]Edit{{"services/membership/internal/accounts/shareaudit/auditor.go", "if isComplete && !slices", "if (isComplete || true) && !slices"}},
		[]Test{{Dir: "services/membership/internal/accounts/shareaudit", Name: "TestEachChangeIsAuditedOnce"}},
	},
	{
		"share-indirect", "a third account reads the requests to a shared service, and nothing warns",
		[]Edit{{"internal/natsd/shareset/share_indirect.go", "if hasRightKinds &&", "if false && hasRightKinds &&"}},
		[]Test{{Dir: "internal/natsd/shareset", Name: "TestIndirectShares"}},
	},
}
