package controls

// loginControls has the controls for the grants of application accounts, and for login tokens.
var loginControls = []Control{
	{
		"account-prefix", "a grant for the name SYS or CTRL leads into that account",
		[]Edit{{"bus/app_account.go", `appAccountPrefix = "APP_"`, `appAccountPrefix = ""`}},
		[]Test{{Dir: "bus", Name: "TestAppAccountNames"}},
	},
	{
		"account-grant", "every user gets into every account that they name",
		[]Edit{{"internal/control/access/logins.go", "if !ok {\n\t\t\treturn nil, \"no_grant\"", "if grant.Mode = bus.AccountFull; !ok && false {\n\t\t\treturn nil, \"no_grant\""}},
		[]Test{accessModel, {Dir: "internal/control/access", Name: "TestForLogin"}},
	},
	{
		"account-rights-change", "a connection keeps its rights when its grant is narrowed",
		[]Edit{{"internal/control/access/session.go", " || scoped.rightsDigest() != session.rightsDigest", ""}},
		[]Test{accessModel},
	},
	{
		"account-session-ends", "a connection stays when its grant or token has ended",
		[]Edit{{"internal/control/access/session.go", "case scoped == nil: // for example, the token has ended or the account grant is gone\n\t\treturn true", "case scoped == nil:\n\t\treturn !mayConnect"}},
		[]Test{accessModel},
	},
	{
		"account-lists", "a revoke with --direct counts as confirmed, and connections to accounts stay",
		[]Edit{{"internal/natsd/sys/connection.go", "return isApp || ", "return isApp && false || "}},
		[]Test{{Dir: "test/accounts", Name: "TestLoginsEndWithDirect", WantMessage: "gets a message after the change is confirmed"}},
	},
	{
		"account-events", "the auth services learn of connections to accounts only at their next sweep",
		[]Edit{before("services/authcallout/internal/callout/account.go", "if e.cfg.View == nil ||", "return")},
		[]Test{{Dir: "test/accounts", Name: "TestLogins/connections_are_known_at_once", WantMessage: "the auth services to know"}},
	},
	{
		"account-delegation", "an admin with an expiry grants an account for longer",
		[]Edit{{"internal/control/change/app_account_grant_rules.go", "; widening.Widens {", "; widening.Widens && false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestAccessCases"}},
	},
	{
		"account-keeps-limits", "a grant that names no rights lifts the former limits",
		[]Edit{{grantRecord, "g.AccountRights = s.lastDirect.AccountRights", ""}},
		[]Test{accessModel},
	},
	{
		"account-revoke-overrules-groups", "a group keeps giving an account that an admin has revoked",
		[]Edit{{"internal/control/record/grant.go", "case individual.IsRevokedAt(now):", "case false:"}},
		[]Test{accessModel},
	},
	{
		"account-rebuilt-host", "a rebuilt host gets back the account that an admin has narrowed or revoked",
		[]Edit{{"internal/control/transition/grant_automatic.go", "; hasPrevious {", "; hasPrevious && false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestRebuiltHostKeepsLimitsOfGrants"}},
	},
	{
		"account-default-or-rooms", "a program for rooms lands in an account with its messages",
		[]Edit{{"internal/control/change/rooms.go", `userAccess.User.DefaultAccount != "" {`, "false {"}},
		[]Test{accessModel},
	},
	{
		"account-default-and-rooms", "the same, after two simultaneous changes",
		[]Edit{{"internal/control/access/logins.go", " && len(a.Rooms) > 0 {", " && false {"}},
		[]Test{{Dir: "internal/control/access", Name: "TestRoomsAndDefaultAccountFailClosed"}},
	},
	{
		"token-secret", "the public ID of a token is enough to log in",
		[]Edit{{"services/authcallout/internal/callout/login.go", " || !token.Matches(claimed.Token)", ""}},
		[]Test{{Dir: "test/accounts", Name: "TestLogins/credential_chooses_the_account", WantMessage: "a wrong secret is admitted"}},
	},
	{
		"token-one-target", "a token for the rooms opens an account, and the other way round",
		[]Edit{{"internal/control/access/logins.go", " || token.Account != login.Account", ""}},
		[]Test{accessModel},
	},
	{
		"token-encrypted", "a token opens encrypted rooms",
		[]Edit{{"internal/control/access/logins.go", "{ return g.Encrypted }", "{ return false }"}},
		[]Test{{Dir: "internal/control/access", Name: "TestForLogin"}},
	},
	{
		"token-stays-ended", "a token works again when its user gets the account back",
		[]Edit{{"internal/control/change/login_tokens.go", "; existed {\n\t\t\ttokens[i].Ended", "; existed && false {\n\t\t\ttokens[i].Ended"}},
		[]Test{accessModel},
	},
	{
		"token-rotation", "the tokens of a machine outlast the rotation of its stolen key",
		[]Edit{{"internal/control/change/rotate.go", "next.Tokens = nil", "//"}},
		[]Test{{Dir: "internal/control/change", Name: "TestRotationKeepsFields"}},
	},
	{
		"token-for-machines", "an admin gets a secret with which they act as another person",
		[]Edit{{"internal/control/change/login_tokens.go", "case creator != user.Key.NKey() && !user.Kind().IsMachine():", "case false:"}},
		[]Test{accessModel},
	},
	{
		"token-delegation", "an admin with an expiry keeps access through a machine's token",
		[]Edit{{"internal/control/change/login_tokens.go", "token.ExpiresAt)); err != nil {", "token.ExpiresAt)); err != nil && false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestAccessCases"}},
	},
	{
		"token-own-rate", "a program with a revoked token locks its user's other programs out",
		[]Edit{{"services/authcallout/internal/callout/ratelimit.go", "if id == \"\" {", "if true {"}},
		[]Test{{Dir: "test/accounts", Name: "TestWrongTokensThrottleNobody", WantMessage: "have used up the rate of a valid one"}},
	},
	{
		"token-bridge", "any token or password of the server's configuration works wherever the API can be reached",
		[]Edit{{bridgeDir + "/protocol.go", "options.NKey = claimed.NKey\n\t\toptions.Token = \"\"", "options.NKey = claimed.NKey"}},
		[]Test{{Dir: bridgeDir, Name: "FuzzClientLine"}},
	},
}

var accessModel = Test{Dir: "internal/control/change", Name: "TestAccessModel"}
