package controls

// ownerRecordControls has the controls for what the audit log and restores do about the owners of accounts, and for their model.
var ownerRecordControls = []Control{
	{
		"owner-audit-by-field", "an owner reads the audit entries that merely mention their account",
		[]Edit{{"internal/control/audit/owners.go", `if account == "" || e.Account != account {`, "if false {"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestOwnersReadOnlyTheirAccountsChanges", WantMessage: "a mention in the detail is visible"}},
	},
	{
		"owner-audit-since", "an owner reads the audit entries of an earlier account with the same name",
		[]Edit{{"internal/control/audit/owners.go", "if wanted.Since.Before(ownerSince) {", "if false {"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestOwnersReadOnlyTheirAccountsChanges", WantMessage: "before appointment is visible"}},
	},
	{
		"owner-audit-kick", "an owner who has used up their quota closes connections without an audit entry",
		[]Edit{{"internal/control/audit/actions.go", "return e.Action == ConnectionKick && ", "return false && "}},
		[]Test{{Dir: "internal/control/audit", Name: "TestOwnersChangeIsRecordedOrRejected", WantMessage: "connection.kick 0"}},
	},
	{
		"owner-audit-long-entries", "an owner pushes other entries out of the audit log with long grants",
		[]Edit{{"internal/control/audit/grants.go", "bucket.tokens -= quotaCost(e) /", "bucket.tokens -= 1 /"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestLongEntriesCostMoreQuota"}},
	},
	{
		"owner-audit-shared-quota", "an owner multiplies their audit quota by creating users",
		[]Edit{{"internal/control/audit/fold.go", "holder := w.quotaHolder(actor)", "holder := actor"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestHomeUsersShareOneQuota"}},
	},
	{
		"owner-restored", "a restore brings back an owner who was demoted after the backup",
		[]Edit{{"internal/control/rescue/owners.go", "grant.Owner = false", "_ = grant"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRestoreDemotesPersonalOwners", WantMessage: "restored as an owner: true"}},
	},
	{
		"home-user-restored-into-room", "a restore puts a service whose tokens an account's owners make into a room",
		[]Edit{{"internal/control/rescue/restore.go", "case live.hasHome(user):", "case false && live.hasHome(user):"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRestoreAddsNoHomeUserToARoom"}},
	},
	{
		"owner-model-notices-laundering", "an owner takes control of an admin's grant by restricting it",
		[]Edit{{"internal/control/change/owner_rules.go", "SetDelegated(updated, account, isControlled)", "SetDelegated(updated, account, true)"}},
		[]Test{{Dir: "internal/control/change", Name: "TestOwnerModel", WantMessage: "a delegation differs from the model's"}},
	},
	{
		"audit-invented-accounts", "a member floods the audit log by naming a new account in each rejected request",
		[]Edit{{"internal/control/audit/fold.go", "if isVisibleToOwners(e, e.Account) {", "if true {"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestInventedAccountsDoNotEvadeTheQuota", WantMessage: "want one summary"}},
	},
}
