package controls

const (
	connLimitDir = "services/authcallout/internal/connlimit"
	grantRules   = "internal/control/change/app_account_grant_rules.go"
)

// connectionLimitControls has the controls for the limits of connections to application accounts.
var connectionLimitControls = []Control{
	{
		"limit-backstop", "nats-server counts a dead node's connections, and locks their programs out",
		[]Edit{{"internal/account/applimit/connection_backstop.go", "return (1+toleratedCrashes)*declared + internalLogins", "return declared"}},
		[]Test{{Dir: "test/accounts", Name: "TestFullAccountSurvivesThreeCrashes", WantMessage: "clients are locked out"}},
	},
	{
		"limit-held", "an account takes four times its connections",
		[]Edit{{"services/authcallout/internal/callout/limits.go", "if !needsSlot ||", "if true || !needsSlot ||"}},
		[]Test{{Dir: "test/accounts", Name: "TestAccountConnectionLimit/a_full_account_admits_no_more", WantMessage: "admits a login beyond the limit"}},
	},
	{
		"limit-dead-server", "the auth service counts a dead node's connections, and locks their programs out",
		[]Edit{{connLimitDir + "/limiter.go", "s.isSilent = true", "s.isSilent = false"}},
		[]Test{{Dir: connLimitDir, Name: "TestDeadServerKeepsNobodyOut"}},
	},
	{
		"limit-server-returns", "the connections of a node that was slow once never count again",
		[]Edit{{connLimitDir + "/servers.go", "srv.isSilent = false", ""}},
		[]Test{{Dir: connLimitDir, Name: "TestServerThatReturnsCountsAgain"}},
	},
	{
		"limit-reservation", "all logins of a burst take the same free place",
		[]Edit{{connLimitDir + "/limiter.go", "l.reserve(login)", ""}},
		[]Test{{Dir: connLimitDir, Name: "TestBurstTakesOnlyTheFreePlaces"}},
	},
	{
		"limit-own-place", "an auth service closes the connection to which another has given the last place",
		[]Edit{{connLimitDir + "/limiter.go", "hasSlot && existing.holder", "false && hasSlot && existing.holder"}},
		[]Test{{Dir: connLimitDir, Name: "TestLoginDoesNotCountAgainstItself"}},
	},
	{
		"limit-of-grant", "one user takes all connections of an account",
		[]Edit{{"services/authcallout/internal/callout/limits.go", "int(grant.MaxConnections)", "0 * int(grant.MaxConnections)"}},
		[]Test{{Dir: "test/accounts", Name: "TestGrantConnectionLimit", WantMessage: "admits a login beyond the limit"}},
	},
	{
		"limit-stays", "a command that does not name a grant's limit lifts it",
		[]Edit{{grantTransitions, " MaxConnections: base.MaxConnections,", ""}},
		[]Test{{Dir: "internal/control/change", Name: "TestConnectionLimitStaysUnlessNamed"}},
	},
	{
		"limit-delegation", "an admin with an expiry lifts the limit of a permanent grant",
		[]Edit{{"internal/control/transition/grant_widening.go", "!allowsAllOf(before, after)", "!allowsAllOf(before, record.AccountGrant{AccountAccess: after.AccountAccess, MaxConnections: before.MaxConnections})"}},
		[]Test{{Dir: "internal/control/change", Name: "TestHigherConnectionLimitIsWider"}},
	},
}
