package record

import "unibus.internal/bus"

// Kind returns the user's kind.
func (u User) Kind() bus.UserKind {
	return bus.UserTraits{
		IsHook: u.Hook != nil, UsesSSO: u.Account != nil, IsEnrolled: u.Enrollment != nil, IsMachine: u.Machine, Role: u.Role,
	}.Kind()
}

// IsReclaimed reports whether u took over the username of an absent host through a reusable invite. Anybody with the
// invite's token can do that, so u inherits the former key's obligations, such as its quota usage, but none of its
// permissions.
func (u User) IsReclaimed() bool {
	return u.Enrollment != nil && u.Rotates != nil && u.CreatedBy == InviteActor
}
