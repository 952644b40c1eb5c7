package controls

// accountListControls has the controls for whose rows the lists of one application account contain.
var accountListControls = []Control{
	{
		"lists-need-standing", "a user with access to one subject lists everyone in the account",
		[]Edit{{"services/membership/internal/api/login_lists.go", "case c.standingIn(q.Account) < viewer:", `case q.Account == "":`}},
		[]Test{{Dir: "test/api", Name: "TestAccountLists", WantMessage: "for a user with limited access"}},
	},
	{
		"lists-stay-in-account", "a viewer sees a colleague's tokens for other accounts",
		[]Edit{{"internal/control/access/login_lists.go", "matches(q.Account, t.Account) && ", ""}},
		[]Test{{Dir: "internal/control/access", Name: "TestListsAgreeWithScans"}},
	},
	{
		"lists-hide-outsiders", "a viewer learns the names of suspended users in other accounts",
		[]Edit{{"services/membership/internal/api/login_lists.go", "access.HasOrHadGrant(u, q.Account)", `!access.HasOrHadGrant(u, "")`}},
		[]Test{{Dir: "test/api", Name: "TestAccountLists", WantMessage: "user=bank-suspended"}},
	},
}
