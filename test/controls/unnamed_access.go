package controls

var randomGrants = Test{Dir: "test/grants", Name: "TestRandomGrantsGiveOnlyWhatTheyName", WantMessage: "unnamed access"}

// unnamedAccessControls has the controls for the rule that a request must name the access that it gives.
var unnamedAccessControls = []Control{
	{
		"unnamed-permissions", "a limit or one restricted direction gives a user the rest of the account",
		[]Edit{{"internal/control/transition/unnamed.go", "if err != nil || unnamed == nil {", "if err != nil || unnamed == nil || true {"}},
		[]Test{randomGrants, {Dir: "internal/control/change", Name: "TestGrantModel"}},
	},
	{
		"unnamed-term", "changing a temporary member's role makes it permanent",
		[]Edit{{"internal/control/change/member_unnamed.go", "if grant.Replace || grant.Asked {", "if grant.Replace || grant.Asked || true {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestMembershipsNameTheirTerm"}},
	},
	{
		"unnamed-group", "a group that may only subscribe to some subjects can delete streams",
		[]Edit{{"internal/control/change/unnamed_permissions.go", `case unnamed != "":`, `case unnamed != "" && false:`}},
		[]Test{{Dir: "internal/control/change", Name: "TestInvitesAndGroupsNameTheirAccess"}},
	},
}
