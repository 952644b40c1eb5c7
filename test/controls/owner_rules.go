package controls

const changeDir = "internal/control/change"

// ownerRuleControls has the controls for what the owners of an account may write.
var ownerRuleControls = []Control{
	{
		"owner-of-account", "an owner changes access to another account",
		[]Edit{{changeDir + "/owner_rules.go", "if !access.Owns(state, owner.Key, account) {", "if false {"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerGrantsOnlyTheirAccount", WantMessage: "an owner of account shop"}},
	},
	{
		"owner-appoints", "an owner plants a second owner",
		[]Edit{{changeDir + "/owner_rules.go", "case request.Rights != nil && request.Rights.Owner:", "case false:"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerCannotChangeWhoIsAnOwner", WantMessage: "appoint"}},
	},
	{
		"owner-removes-owner", "an owner removes the other owners",
		[]Edit{{changeDir + "/owner_rules.go", "case user.HasOwnerGrant(account, state.Now):", "case false:"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerCannotChangeWhoIsAnOwner", WantMessage: "who is an owner"}},
	},
	{
		"owner-undoes-admin", "an owner lifts an admin's restriction",
		[]Edit{{changeDir + "/owner_rules.go", "if !isControlled && !transition.OnlyRestricts(", "if false && !transition.OnlyRestricts("}},
		[]Test{{Dir: changeDir, Name: "TestOwnersRequestsNeverWidenAnAdminsGrant", WantMessage: "sam has"}},
	},
	{
		"owner-launders-grant", "an owner gains control of an admin's grant by revoking it",
		[]Edit{{changeDir + "/app_account_grant_rules.go", "isByOwner && isControlledByOwners(user, account, state.Now)", "isByOwner"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerCannotUndoAnAdmin", WantMessage: "an admin controls"}},
	},
	{
		"owner-fills-record", "an owner fills a colleague's record",
		[]Edit{{changeDir + "/owner_rules.go", "if newUser.Kind().HasHome() || size <=", "if true || size <="}},
		[]Test{{Dir: changeDir, Name: "TestOwnersLeaveSpaceInARecord", WantMessage: "at most 1 KiB"}},
	},
	{
		"owner-temporary", "a temporary owner keeps access through a permanent token",
		[]Edit{{"internal/control/access/delegation.go", "case expiresAfter(d.Until, ownerUntil):", "case false:"}},
		[]Test{{Dir: changeDir, Name: "TestOwnersGrantsEndWithTheirOwnership", WantMessage: "beyond that"}},
	},
	{
		"owner-shared-service", "an owner creates tokens for a service that another team uses",
		[]Edit{{changeDir + "/owner_rules.go", "case user.Home != account:", "case false:"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerManagesOnlyTheAccountsLogins", WantMessage: "only for the services"}},
	},
	{
		"owner-foreign-token", "an owner revokes another account's token",
		[]Edit{{changeDir + "/owner_rules.go", "case !access.Owns(state, owner.Key, token.Account):", "case false:"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerManagesOnlyTheAccountsLogins", WantMessage: "no login token"}},
	},
	{
		"owner-probes-users", "an owner learns of suspended users and of other teams' services",
		[]Edit{{changeDir + "/owner_rules.go", "if !access.IsKnownToOwner(state, owner.Key, user) {", "if false {"}},
		[]Test{{Dir: changeDir, Name: "TestOwnerLearnsNothingOutsideTheAccount", WantMessage: "no user"}},
	},
	{
		"owner-invite-revived", "a demoted owner's invite works again after a reappointment",
		[]Edit{{"internal/control/access/continuity.go", "!isOwner || ownerSince.After(since) {", "!isOwner || ownerSince.IsZero() {"}},
		[]Test{{Dir: changeDir, Name: "TestInviteNeedsUninterruptedOwnership", WantMessage: "joining after a demotion"}},
	},
	{
		"home-confined", "a key that an owner may hold opens a second account",
		[]Edit{{changeDir + "/home_users.go", `if u.Home == "" || u.Status == bus.Revoked {`, "if true {"}},
		[]Test{{Dir: changeDir, Name: "TestHomeUserStaysConfined", WantMessage: "with the home account"}},
	},
	{
		"home-names", "an owner takes the usernames of another account",
		[]Edit{{changeDir + "/home_users.go", "if len(other) > len(account) && ", "if false && "}},
		[]Test{{Dir: changeDir, Name: "TestNamesOfHomeUsers", WantMessage: "shop-eu-web"}},
	},
	{
		"owner-level", "an older service drops a home user's confinement when it rewrites the record",
		[]Edit{{changeDir + "/prepare.go", "if state.Level >= stream.Level13 {", "if state.Level >= stream.Level12 {"}},
		[]Test{{Dir: changeDir, Name: "TestOwnersWaitForLevel13", WantMessage: "at level 12"}},
	},
}
