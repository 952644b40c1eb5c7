package controls

const apiDir = "services/membership/internal/api"

// ownerAPIControls has the controls for what the API lets the owners, viewers and home users of accounts do.
var ownerAPIControls = []Control{
	{
		"owner-api-standing", "a member with full access manages the account",
		[]Edit{{apiDir + "/standing.go", "isOpen && t.standing >= needed", "isOpen && t.standing >= min(needed, viewer)"}},
		[]Test{{Dir: apiDir, Name: "TestMayByStanding", WantMessage: "with standing 1"}},
	},
	{
		"owner-api-demoted", "a demoted owner gets a response that was built for an owner",
		[]Edit{{apiDir + "/standing.go", "c.standingIn(account) < earlier.standingIn(account)", "false"}},
		[]Test{{Dir: apiDir, Name: "TestResponseNeedsTheEarlierStanding", WantMessage: "demoted"}},
	},
	{
		"owner-api-teammates", "an owner learns which inactive users other teams have",
		[]Edit{{apiDir + "/account_owners.go", " || !access.IsKnownToOwner(c.state, c.key, u)", ""}},
		[]Test{{Dir: apiDir, Name: "TestOwnerFindsOnlyTeammates", WantMessage: "sam as a grantee"}},
	},
	{
		"owner-api-token", "a member with full access reaches a colleague's token",
		[]Edit{{apiDir + "/logins.go", "c.standingIn(token.Account) == owner", "c.standingIn(token.Account) >= viewer"}},
		[]Test{{Dir: apiDir, Name: "TestOnlyOwnersReachAnotherUsersToken", WantMessage: "dev finds the token"}},
	},
	{
		"owner-api-workload-test", "an owner reads the workload logins of other accounts",
		[]Edit{{"internal/control/workload/explain.go", "verdict.Workload.Account != account", "false"}},
		[]Test{{Dir: "internal/control/workload", Name: "TestExplainInAccount", WantMessage: "differs from a missing one"}},
	},
	{
		"owner-api-older-client", "an older unibusctl prunes the services of every team",
		[]Edit{{apiDir + "/account_owners.go", "!access.UsesOwners(c.state) && ", ""}},
		[]Test{{Dir: apiDir, Name: "TestOlderClientCannotPruneOwners", WantMessage: "a cluster with owners"}},
	},
	{
		"owner-api-masked", "an older unibusctl takes an owner for a member with full access",
		[]Edit{{apiDir + "/extended_rights.go", "record.NeedsLevel13(r) && !s.knowsOwners", "false"}},
		[]Test{{Dir: apiDir, Name: "TestOlderClientSeesOwnerAsExtended", WantMessage: "sees the mode full"}},
	},
	{
		"owner-api-quota", "an owner floods the audit log",
		[]Edit{{apiDir + "/quota.go", "if c.actsAsOwner() {", "if false {"}},
		[]Test{{Dir: apiDir, Name: "TestOwnersQuota", WantMessage: "exceeds the quota"}},
	},
	{
		"owner-api-home-quota", "an owner gets another quota with each invite",
		[]Edit{{apiDir + "/quota.go", `if person.Home != "" {`, "if false {"}},
		[]Test{{Dir: apiDir, Name: "TestHomeUsersShareQuota", WantMessage: "their own quota"}},
	},
	{
		"owner-api-home-users", "a user whom an owner has invited looks up other users and asks for rooms",
		[]Edit{{apiDir + "/auth.go", "e.caller.checkHomeUserMayCall(e.op); err != nil", "e.caller.checkHomeUserMayCall(e.op); false"}},
		[]Test{{Dir: "test/api", Name: "TestAccountBoundary/home_user", WantMessage: "want [403]"}},
	},
	{
		"owner-api-home-shown", "any member learns which account another team's service belongs to",
		[]Edit{{apiDir + "/users.go", "c.standingIn(detail.Home) == outsider", "false"}},
		[]Test{{Dir: "test/api", Name: "TestAccountBoundary/member", WantMessage: `reveals "zebra"`}},
	},
	{
		"owner-api-account-names", "a member learns the names of other teams' accounts by filtering their own connections",
		[]Edit{{"internal/control/admin/owners.go", "return !isUser || caller.Role.MayInspect() ||", "return true || !isUser || caller.Role.MayInspect() ||"}},
		[]Test{{Dir: "internal/control/admin", Name: "TestMembersLearnOnlyOfTheirOwnAccounts", WantMessage: "of another: true"}},
	},
	{
		"owner-api-home-lookup", "a home user learns outsiders' usernames by filtering their account's lists",
		[]Edit{{apiDir + "/login_lists.go", `if c.home() != "" {`, "if false {"}},
		[]Test{{Dir: apiDir, Name: "TestHomeUserCannotLookUpOutsidersInLists", WantMessage: "filtering by lea"}},
	},
}
