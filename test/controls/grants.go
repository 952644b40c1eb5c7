package controls

const (
	grantTransitions = "internal/control/transition/grants.go"
	grantGuard       = "internal/control/transition/grant_guard.go"
	grantRecord      = "internal/control/transition/grant_record.go"
)

var (
	grantModel  = Test{Dir: "internal/control/change", Name: "TestGrantModel"}
	accessCases = Test{Dir: "internal/control/change", Name: "TestAccessCases"}

	grantSequences = Test{Dir: ctlDir + "/internal/access/accessplan", Name: "TestGrantSequences", WantMessage: "gives unnamed"}
)

// grantControls has the controls for the two rules of grants.
var grantControls = []Control{
	{
		"grant-guard", "one more deny gives a former member of a group all other subjects",
		[]Edit{{grantTransitions, "; gain != nil {", "; gain != nil && false {"}},
		[]Test{grantSequences},
	},
	{
		"grant-exception-ends", "a deny with a later expiry makes an exception last",
		[]Edit{{grantGuard, "if grants.isException() &&", "if false && grants.isException() &&"}},
		[]Test{grantSequences},
	},
	{
		"grant-limit-revives", "a limit of connections brings back a grant that has ended",
		[]Edit{{grantGuard, "if isOnlyLimit(request) {", "if false {"}},
		[]Test{grantSequences},
	},
	{
		"grant-credential-revives", "a replaced credential undoes a revoke",
		[]Edit{{"internal/control/change/machine_check.go", "hadGrant && !hasGrant {", "hadGrant && !hasGrant && false {"}},
		[]Test{{Dir: grantSequences.Dir, Name: grantSequences.Name, WantMessage: "revives the grant"}},
	},
	{
		"grant-guard-rename", "a rename lifts the limit of a group's member",
		[]Edit{{"internal/control/transition/grant_rename.go", "if !renamed.Kind().UsesSSO() {", "if renamed.Kind().UsesSSO() {"}},
		[]Test{grantSequences},
	},
	{
		"grant-former-rights", "the rights of an exception come back for good",
		[]Edit{{grantTransitions, "next = c.preserveBaseline(s, next)", "_ = next"}},
		[]Test{{Dir: "internal/control/transition", Name: "TestFormerRightsAreThoseThatLast"}},
	},
	{
		"grant-keeps-revoke", "a grant of five seconds undoes a revoke for good",
		[]Edit{{grantTransitions, "next.RevokedBy = s.revokedBy", "_ = next"}},
		[]Test{grantModel},
	},
	{
		"grant-exception-returns", "a short grant ends the lasting one, and its login tokens",
		[]Edit{{grantTransitions, "isException && !allowsAllOf(*old, next)", "isException && false"}},
		[]Test{grantModel},
	},
	{
		"grant-expiry-keeps-limits", "an expiry hands a limited user the wider rights of their group",
		[]Edit{{grantTransitions, "case !isFollowedByRealGrant &&", "case false && !isFollowedByRealGrant &&"}},
		[]Test{grantModel},
	},
	{
		"grant-limits-later", "a limit ends with a temporary grant that it did not name",
		[]Edit{{grantTransitions, "c.limitLaterGrants(s, s.validDirect.Afterwards, request)", "s.validDirect.Afterwards"}},
		[]Test{grantModel},
	},
	{
		"grant-limits-group", "limiting a group's member lets them keep the account when they leave the group",
		[]Edit{{grantTransitions, "if s.isByGroup() && ", "if false && s.isByGroup() && "}},
		[]Test{grantModel},
	},
	{
		"grant-amends", "a replaced credential with one more denied subject loses all other limits",
		[]Edit{{"internal/control/record/grant.go", "Amend: rights != nil && !replace", "Amend: false"}},
		[]Test{grantModel},
	},
	{
		"grant-return-delegation", "an admin with an expiry lifts a revoke while no group gives the account",
		[]Edit{{grantRules, "if transition.HoldsGroupsBack(", "if false && transition.HoldsGroupsBack("}},
		[]Test{accessCases},
	},
}
