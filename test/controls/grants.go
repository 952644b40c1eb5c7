package controls

const (
	grantTransitions = "bus/internal/transition/grants.go"
	grantRecord      = "bus/internal/transition/grant_record.go"
)

var (
	grantModel  = Test{Dir: "bus/change", Name: "TestGrantModel"}
	accessCases = Test{Dir: "bus/change", Name: "TestAccessCases"}
)

// grantControls has the controls for the two rules of grants.
var grantControls = []Control{
	{
		"grant-keeps-revoke", "a grant of five seconds undoes a revoke for good",
		[]Edit{{grantTransitions, "next.RevokedBy = s.revokedBy", "_ = next"}},
		[]Test{grantModel},
	},
	{
		"grant-exception-returns", "a short grant ends the lasting one, and its login tokens",
		[]Edit{{grantTransitions, "isException && !covers(*g, next)", "isException && false"}},
		[]Test{grantModel},
	},
	{
		"grant-expiry-keeps-limits", "an expiry hands a limited user the wider rights of their group",
		[]Edit{{grantTransitions, "case !returnsToOwn && ", "case false && !returnsToOwn && "}},
		[]Test{grantModel},
	},
	{
		"grant-limits-later", "a limit ends with a temporary grant that it did not name",
		[]Edit{{grantTransitions, "c.limitLater(s, s.own.Afterwards, asked)", "s.own.Afterwards"}},
		[]Test{grantModel},
	},
	{
		"grant-limits-group", "limiting a group's member lets them keep the account when they leave the group",
		[]Edit{{grantTransitions, "if s.isByGroup() && ", "if false && s.isByGroup() && "}},
		[]Test{grantModel},
	},
	{
		"grant-amends", "a replaced credential with one more denied subject loses all other limits",
		[]Edit{{"bus/app_account_grant.go", "Amend: named != nil && !dropsEarlier", "Amend: false"}},
		[]Test{grantModel},
	},
	{
		"grant-return-delegation", "an admin with an expiry lifts a revoke while no group gives the account",
		[]Edit{{grantRules, "if transition.HoldsGroupsBack(", "if false && transition.HoldsGroupsBack("}},
		[]Test{accessCases},
	},
	{
		"grant-later-level", "a service of level 9 takes the limits of a group's member for a permanent grant",
		[]Edit{{grantTransitions, "LaterGrantsLevel = stream.Level10", "LaterGrantsLevel = stream.Level9"}},
		[]Test{{Dir: "bus/change", Name: "TestLaterGrantsNeedLevel10"}},
	},
}
