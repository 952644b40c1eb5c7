package controls

// separateAccountControls has the controls that keep application accounts apart: from a removed one with the same name,
// from each other's names, and from another installation's.
var separateAccountControls = []Control{
	{
		"recreated-account", "the tokens of a removed account open a new one with its name",
		[]Edit{{ctlDir + "/internal/ops/leftovers/leftovers.go", "if len(found) == 0 {", "if len(found) >= 0 {"}},
		[]Test{{Dir: accountsDir, Name: "TestAccountsStayApart", WantMessage: "account add shop --yes"}},
	},
	{
		"recreated-account-at-start", "an account that was added to a stopped cluster's inventory is never checked",
		[]Edit{{ctlDir + "/internal/ops/local/inventory.go", "d.withholdNewAccounts()", "_ = d.withholdNewAccounts"}},
		[]Test{{Dir: accountsDir, Name: "TestLeftoversOnOneMachine", WantMessage: "unibusctl local up"}},
	},
	{
		"recreated-account-by-rollback", "a rollback brings a removed account back unchecked",
		[]Edit{{ctlDir + "/internal/ops/deploy/rollback.go", "return r.checkReturningAccounts(ctx, entries)", "return nil"}},
		[]Test{{Dir: ctlDir + "/internal/ops/deploy", Name: "TestRollbackChecksAReturningAccount", WantMessage: "returned unchecked"}},
	},
	{
		"public-account-lists", "every account can read the names and limits of the others",
		[]Edit{{ctlDir + "/internal/ops/nodeconf/render.go", "config.ShowsLists = node.ShowsLists", "config.ShowsLists = true"}},
		[]Test{{Dir: accountsDir, Name: "TestAccountsStayApart", WantMessage: "learns of the others"}},
	},
	{
		"imported-account-namesake", "a second installation is imported into the account of the first",
		[]Edit{{ctlDir + "/internal/ops/inventoryedit/declare.go", "imported.Installation == existing.Installation", "true"}},
		[]Test{{Dir: ctlDir + "/internal/ops/inventoryedit", Name: "TestImportKeepsInstallationsApart", WantMessage: "payroll"}},
	},
}
