package controls

// accessCase is a sequence of TestAccessCases, which compares unibus with a model of access.
func accessCase(name string) []Test {
	return []Test{{Dir: "internal/control/change", Name: "TestAccessCases", WantMessage: "FAIL: TestAccessCases/" + name}}
}

// delegation has the controls of the two rules about grants: nobody grants more or for longer than
// they hold, and what a person left behind stays invalid once their access was interrupted.
var delegation = []Control{
	{
		"temporary-owner", "a temporary owner grants access beyond their own",
		[]Edit{{"internal/control/access/delegation.go", "case notAdmin && grantorMembership.PermanentRole() != bus.Owner &&", "case false &&"}},
		append(accessCase("temporary_owner_adds_a_member"), Test{Dir: "internal/control/change", Name: "TestAccessModel"}),
	},
	{
		"grant-to-delegation", "a temporary owner opens a room to themselves for ever",
		[]Edit{{"internal/control/change/access_requests.go", "Control: true}); err != nil {", "Control: true}); false {"}},
		accessCase("temporary_owner_sets_grant_to"),
	},
	{
		"group-owner", "an owner by a single sign-on group keeps the room after leaving the group",
		[]Edit{{"internal/control/access/delegation.go", "case controlOutlastsSignIn && notAdmin &&", "case false &&"}},
		accessCase("group_owner_pins_herself"),
	},
	{
		"sso-admin", "an admin whom the identity provider can lock out makes an admin whom it cannot",
		[]Edit{{"internal/control/access/delegation.go", `case controlOutlastsSignIn && d.Room == "" &&`, "case false &&"}},
		accessCase("single_sign-on_admin_adds_another"),
	},
	{
		"no-accidental-pin", "a temporary role or a request makes a membership by a group permanent",
		[]Edit{{"internal/control/change/member_rules.go", "case grant.ExpiresAt == nil && transition.IsByGroup(old):", "case transition.IsByGroup(old):"}},
		accessCase("temporary_role_pins_a_member"),
	},
	{
		"removal-stays", "a temporary role lets a group bring back whom an owner has removed",
		[]Edit{{"internal/control/transition/status.go", "if until != nil {", "if false {"}},
		accessCase("temporary_role_undoes_a_removal"),
	},
	{
		"rotation-delegation", "an admin with an expiry takes the place of a permanent user",
		[]Edit{{"internal/control/change/rotate.go", "err = mayChangeUser(state, a.caller, record.User{}, newUser)", "err = nil"}},
		accessCase("expiring_admin_takes_a_key"),
	},
	{
		"provider-delegation", "an admin with an expiry comes back through a group or provider of their own",
		[]Edit{{"internal/control/change/sso.go", "access.Delegation{}); err != nil {", "access.Delegation{}); false {"}},
		accessCase("expiring_admin_changes_groups"),
	},
	{
		"hook-overlap", "a renewal prolongs the secret of a temporary owner",
		[]Edit{{"internal/control/change/hooks.go", "oldSecret.Until = beforeRenewal.ExpiresAt", "return"}},
		accessCase("temporary_owner's_secret"),
	},
	{
		"interruption", "what a thief left behind works again when the user is resumed",
		[]Edit{{"internal/control/access/continuity.go", "case interrupted:", "case interrupted && false:"}},
		append(accessCase("suspend_rotate_resume"), Test{Dir: "internal/control/change", Name: "TestAccessModel"}),
	},
	{
		"return-to-room", "read tokens and invitations work again when their maker is back in the room",
		[]Edit{{"internal/control/access/continuity.go", "case membership.Status != bus.Present, leftRoom:", "case membership.Status != bus.Present, leftRoom && false:"}},
		accessCase("rotate_remove_add"),
	},
	{
		"owner-since", "the invitations of a demoted owner work again when they are promoted",
		[]Edit{{"internal/control/access/continuity.go", "case right.Owner && promotedToOwner:", "case false && promotedToOwner:"}},
		accessCase("demote_promote"),
	},
	{
		"admin-since", "the invitations of a removed owner work again when they become an admin",
		[]Edit{{"internal/control/access/continuity.go", " && !isAfterSince(user.AdminSince)", ""}},
		accessCase("remove_and_make_admin"),
	},
	{
		"grant-to-continuity", "the grant_to that a thief has set keeps a room open",
		[]Edit{{"internal/control/access/continuity.go", "*r.GrantToAt); !held {", "*r.GrantToAt); !held && false {"}},
		accessCase("grant_to_of_a_suspended_owner"),
	},
	{
		"request-continuity", "a request for access outlives a suspension",
		[]Edit{{"internal/control/access/access_requests.go", "pending.request.Refused = true", "_ = pending"}},
		accessCase("request_of_a_suspended_user"),
	},
	{
		"revoke-before-rotation", "a slower clock hides that a key was revoked before it was replaced",
		[]Edit{{"internal/control/change/rotate.go", "if oldUser.RevokedAt != nil && !oldUser.RevokedAt.Before(now) {", "if false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestRotationAfterRevokeOnASlowerClock"}},
	},
	{
		"appointment-continuity", "an appointment that a thief has signed works again when the admin is resumed",
		[]Edit{{"internal/room/roomkeys/keys.go", `adminRequiredSince(state, r, newest)); reason != ""`, "adminRequiredSince(state, r, newest)); false"}},
		[]Test{{Dir: "internal/room/roomkeys", Name: "TestAppointmentEndsWithItsAdmin"}},
	},
}
