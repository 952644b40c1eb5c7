package controls

// inviteControls has the protections of reusable invites.
var inviteControls = []Control{
	{
		"invite-uses", "more hosts join than an invite allows",
		[]Edit{{"internal/control/change/enroll_rules.go", "access.InviteUses(state, invite.ID) >= invite.Reuse.MaxUses", "false"}},
		[]Test{{Dir: "internal/control/change", Name: "TestLastUseGoesToOneHost"}},
	},
	{
		"reclaim-absence", "a host takes the handle of one that is connected",
		[]Edit{{"internal/control/change/enroll.go", "if !absent {", "if !absent && false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestNoHostTakesOverAnother"}},
	},
	{
		"reclaim-rooms", "the reconciler gives a rebuilt host the rooms of the old key",
		[]Edit{{"internal/control/change/rotate.go", "u.IsReclaimed() {", "u.IsReclaimed() && false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestRebuiltHostGetsOnlyTheInvite"}},
	},
	{
		"invite-withdrawn", "a host joins after the withdrawal of its invite",
		[]Edit{{"internal/control/change/reusable_invites.go", "case i.Status != bus.InviteOpen:", "case false:"}},
		[]Test{{Dir: "internal/control/change", Name: "TestWithdrawalStopsPlannedJoins"}},
	},
}
