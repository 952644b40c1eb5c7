package admin

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
)

// PreviewGrant returns a user's access to an application account before and after request, or the error with which
// GrantAccount would reject it. It changes nothing, and adds no entry to the audit log.
func (l *Live) PreviewGrant(ctx context.Context, account bus.AppAccount, user string, request bus.GrantChange) (bus.AccessPreview, error) {
	u, err := l.findUser(user)
	if err != nil {
		return bus.AccessPreview{}, err
	}

	// FollowGroups also works for an account that no longer exists.
	if err := l.checkAccountDeclared(ctx, account, u.Key); err != nil && !request.FollowGroups {
		return bus.AccessPreview{}, err
	}
	preview, err := l.Store.PreviewGrant(account, u.Key, change.WithGrantDefaults(l.View.State(), account, user, request))
	return preview, l.withHintForCaller(err, account)
}

// PreviewMember returns a user's access to a room before and after grant, or the error with which AdmitMember would
// reject it. It changes nothing, and adds no entry to the audit log.
func (l *Live) PreviewMember(_ context.Context, id bus.RoomID, user string, grant bus.MemberGrant) (bus.AccessPreview, error) {
	state := l.View.State()
	if _, _, exists := state.Room(id); !exists {
		return bus.AccessPreview{}, change.RoomNotFoundError(id)
	}
	u, _, err := state.Find(user)
	if err != nil {
		return bus.AccessPreview{}, err
	}
	return l.Store.PreviewMember(id, u.Key, grant)
}

// PreviewPlan returns what a list of changes would do to the users that plan names. It changes nothing, and adds no
// entry to the audit log.
func (l *Live) PreviewPlan(ctx context.Context, plan bus.PlanRequest) (bus.PlanPreview, error) {
	plan.Changes = slices.Clone(plan.Changes)
	for i, c := range plan.Changes {
		if c.SSO != nil {
			plan.Changes[i].SSO = new(l.withGroupDefaults(*c.SSO))
		}
	}
	return l.Store.PreviewPlan(ctx, plan)
}
