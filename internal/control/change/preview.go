package change

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// This file shows what a request would do to a user's access. It runs the functions that decide the real change, and
// writes nothing.

// PreviewGrant returns a user's access to an application account before and after request, or the error with which
// GrantAccount would reject it.
func (s *Store) PreviewGrant(account bus.AppAccount, userKey bus.UserKey, request bus.GrantChange) (bus.AccessPreview, error) {
	state := s.State()
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return bus.AccessPreview{}, err
	}
	if err := request.Validate(state.Now); err != nil {
		return bus.AccessPreview{}, err
	}
	user, _, ok := state.User(userKey)
	if !ok {
		return bus.AccessPreview{}, state.UserNotFoundError(userKey)
	}

	updated, err := grantAccount(state, s.caller.Name, user, account, request)
	if err != nil {
		return bus.AccessPreview{}, err
	}
	if _, err := prepareUser(state, updated); err != nil {
		return bus.AccessPreview{}, err
	}
	return compareGrants(user, updated, account, state.Now), nil
}

// PreviewFirstGrant returns the access that request would give to a user who doesn't exist yet. It needs no cluster,
// and so only rejects a request that is invalid or gives access which it doesn't name.
func PreviewFirstGrant(account bus.AppAccount, username bus.Handle, request bus.GrantChange, now time.Time) (bus.AccessPreview, error) {
	if err := request.Validate(now); err != nil {
		return bus.AccessPreview{}, err
	}

	request.ExpiresAt = truncateTime(request.ExpiresAt) // as in the record
	user, err := transition.New("" /* author */, now).GrantNamedToNewUser(username, account, request)
	if err != nil {
		return bus.AccessPreview{}, err
	}
	return compareGrants(record.User{Handle: username}, user, account, now), nil
}

// compareGrants builds the preview of a request that turns the user record old into next.
func compareGrants(old, next record.User, account bus.AppAccount, now time.Time) bus.AccessPreview {
	return bus.AccessPreview{Handle: old.Handle, Account: account, Before: grantPeriods(old, account, now), After: grantPeriods(next, account, now)}
}

// grantPeriods returns u's access to account from now on.
func grantPeriods(u record.User, account bus.AppAccount, now time.Time) []bus.AccessPeriod {
	periods := []bus.AccessPeriod{}
	for _, p := range u.GrantPeriods(account, now) {
		period := bus.AccessPeriod{ExpiresAt: p.ExpiresAt, ByGroup: p.IsByGroup(), Rights: &p.AccountRights, MaxConnections: p.MaxConnections}
		if p.From.After(now) {
			period.From = &p.From
		}
		periods = append(periods, period)
	}
	return periods
}

// PreviewMember returns a user's access to a room before and after grant, or the error with which AdmitMember would
// reject it.
func (s *Store) PreviewMember(id bus.RoomID, userKey bus.UserKey, grant bus.MemberGrant) (bus.AccessPreview, error) {
	state := s.State()
	grant.ExpiresAt = truncateTime(grant.ExpiresAt)
	next, err := planMembership(state, grantCommand{MemberGrant: grant, caller: s.caller, room: id, user: userKey})
	if err != nil {
		return bus.AccessPreview{}, err
	}

	user, _, _ := state.User(userKey)
	old, _ := state.Invitation(transition.Current(state, id, userKey)) // an invitation that is no longer valid counts as declined
	return bus.AccessPreview{Handle: user.Handle, Room: id, Before: membershipPeriods(old), After: membershipPeriods(next)}, nil
}

// planMembership makes the checks of Store.AdmitMember, and returns the membership that it would write.
func planMembership(state access.State, grant grantCommand) (next record.Membership, err error) {
	if err := grant.Validate(state.Now); err != nil {
		return next, err
	}
	if err := requireActiveRoom(state, grant.room); err != nil {
		return next, err
	}
	if err := requireUserCanJoinRooms(state, grant.user); err != nil {
		return next, err
	}
	if grant.Asked { // the grant approves an access request
		if grant, err = limitGrantToRequest(state, grant); err != nil {
			return next, err
		}
	}

	if next, _, err = decideGrant(state, grant); err != nil {
		return next, err
	}
	return next, checkPatternLimit(state, next)
}

// membershipPeriods returns the access that m gives from now on: its present role, and any that follows its expiry.
func membershipPeriods(m record.Membership) []bus.AccessPeriod {
	periods := []bus.AccessPeriod{}
	var from *time.Time // nil means now

	for m.Status == bus.Present || m.Status == bus.Invited {
		period := bus.AccessPeriod{
			From: from, ExpiresAt: m.ExpiresAt, ByGroup: transition.IsByGroup(m) && m.ExpiresAt == nil,
			Role: m.Role, Topics: usableTopics(m), Through: m.Through, Invited: m.Status == bus.Invited,
		}
		periods = append(periods, period)

		if m.ExpiresAt == nil {
			break
		}
		from = m.ExpiresAt
		m = m.At(*m.ExpiresAt)
	}
	return periods
}

// usableTopics returns the topic limits of m. A former writer keeps patterns for publishing but can't use them, so those
// are left out.
func usableTopics(m record.Membership) *bus.TopicPermissions {
	if m.Topics == nil || m.Role.MayPublish() {
		return m.Topics
	}
	return &bus.TopicPermissions{Subscribe: m.Topics.Subscribe}
}
