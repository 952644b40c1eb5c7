package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file decides what a request for access to a room grants.

// pendingRequest is a user's request for temporary access to a room, together with the records needed to decide it.
type pendingRequest struct {
	request           bus.AccessRequest
	room              bus.Room
	membership        bus.Membership // the requester's membership in the requested room
	selfApproval      bool           // the requester is also the approver, so only grant_to can approve
	trustedMembership bus.Membership // the requester's membership in the grant_to room
	maxExpiry         *time.Time     // the expiry of the user who set grant_to
}

// maxGrant returns the highest role and latest expiry that approving the request can grant. The role is at most writer.
//
// Users cannot approve their own requests, unless they are members of the trusted room named in the room's GrantTo setting.
// through is then that room, and the grant ends no later than the membership there. GrantTo does not apply to an encrypted
// room, because its key comes from an owner's client.
func (p pendingRequest) maxGrant(now time.Time) (g bus.MemberGrant, through bus.RoomID, err error) {
	r := p.request
	end := now.Add(p.request.Duration()).UTC().Truncate(time.Millisecond)
	answered := r.Refused || (p.membership.Answers != nil && !r.At.After(*p.membership.Answers))
	switch {
	case answered, r.At.IsZero(), now.Sub(r.At) >= bus.AccessRequestTTL, p.room.Status != bus.RoomActive, r.At.Before(p.room.CreatedAt):
		return g, "", errNoPendingRequest
	case r.Role != bus.Reader && r.Role != bus.Writer:
		return g, "", bus.E(bus.Forbidden, "an access request can only grant the reader or writer role")
	case !p.selfApproval:
	case p.room.GrantTo == "" || p.room.Encrypted || !qualifiesForGrantTo(p.trustedMembership, r.At):
		return g, "", bus.E(bus.Forbidden, "you cannot approve your own request")
	default:
		through = p.room.GrantTo
		if p.trustedMembership.ExpiresAt != nil && p.trustedMembership.PermanentRole() == "" &&
			p.trustedMembership.ExpiresAt.Before(end) {
			end = *p.trustedMembership.ExpiresAt
		}
		end = *earlierExpiry(&end, p.maxExpiry)
	}
	return bus.MemberGrant{Role: r.Role, ExpiresAt: &end}, through, nil
}

var errNoPendingRequest = bus.E(bus.NotFound, "this user has not asked for access to the room, or the request is already decided").
	WithHint("unibusctl room requests")

// GrantForRequest returns the role and expiry that user who gets if by approves their request for access to room id. by is
// zero for an operator who uses the ops seed. at is the time of the request. See pendingRequest.maxGrant for the rules.
func GrantForRequest(s State, id bus.RoomID, who, by bus.UserKey) (g bus.MemberGrant, through bus.RoomID, at time.Time, err error) {
	a := loadPendingRequest(s, id, who)
	a.selfApproval = by != (bus.UserKey{}) && s.Person(by).First == s.Person(who).First
	g, through, err = a.maxGrant(s.Now)
	return g, through, a.request.At, err
}

// qualifiesForGrantTo reports whether trusted, a membership in the room named by Room.GrantTo, entitles its user to automatic
// approval of an access request. The membership must predate the request, and must not itself depend on a third room.
// It must also have had all topics since then.
func qualifiesForGrantTo(trusted bus.Membership, requestedAt time.Time) bool {
	wasMember := trusted.Status == bus.Present && !trusted.AddedAt.After(requestedAt)
	topicsChanged := trusted.TopicsChangedAt != nil && trusted.TopicsChangedAt.After(requestedAt)
	dependsOnThirdRoom := trusted.Through != "" && trusted.Afterwards == ""
	return wasMember && trusted.Topics == nil && !topicsChanged && !dependsOnThirdRoom
}

func loadPendingRequest(s State, id bus.RoomID, who bus.UserKey) (a pendingRequest) {
	u, _, _ := s.User(who)
	for _, r := range u.Requests() { // the newest is the last
		if r.Room == id {
			a.request = r
		}
	}
	a.room, _, _ = s.Room(id)
	a.room.GrantTo, a.maxExpiry, _ = GrantTo(s, a.room)
	a.membership, _, _ = s.Membership(id, who)
	if !a.request.At.IsZero() && !IsRequestValid(s, who, a.request) {
		a.request.Refused = true
	}
	if r, _, _ := s.Room(a.room.GrantTo); r.Status == bus.RoomActive {
		a.trustedMembership, _, _ = s.Membership(a.room.GrantTo, who)
	}
	return a
}

// IsRequestValid reports whether an access request is still valid: the user has had uninterrupted access since making
// it, and it was not decided for one of their former keys.
func IsRequestValid(s State, who bus.UserKey, r bus.AccessRequest) bool {
	requester, _, _ := s.User(who)
	for seen := map[bus.UserKey]bool{}; requester.Rotates != nil && requester.CreatedAt.After(r.At) && !seen[requester.Key]; {
		seen[requester.Key] = true // damaged records may form a cycle
		requester, _, _ = s.User(*requester.Rotates)
		if m, _, _ := s.Membership(r.Room, requester.Key); m.Answers != nil && !r.At.After(*m.Answers) {
			return false
		}
	}
	held, _ := HeldSince(s, requester.Key, Right{}, r.At)
	return held
}

// AccessRequests returns the pending access requests, and the automatically approved ones that still grant access,
// oldest first.
func AccessRequests(s State) []bus.AccessRequestInfo {
	out := []bus.AccessRequestInfo{}
	s.table.usersByHandle.Scan(func(_ string, e *entry) bool {
		u := e.user
		if u.Asks == nil || !u.ActiveAt(s.Now) {
			return true
		}
		all := u.Requests()
		for i, r := range all {
			if slices.ContainsFunc(all[i+1:], func(later bus.AccessRequest) bool { return later.Room == r.Room }) {
				continue
			}
			info := bus.AccessRequestInfo{
				Room: r.Room, SignPub: u.Key, Handle: u.Handle, Role: r.Role,
				Seconds: r.Seconds, Why: r.Why, At: r.At,
			}
			a := loadPendingRequest(s, r.Room, u.Key)
			switch g, _, err := a.maxGrant(s.Now); {
			case err == nil:
				info.ExpiresAt = *g.ExpiresAt
			case a.membership.Through != "" && a.membership.ExpiresAt != nil && a.membership.Answers != nil &&
				a.membership.Answers.Equal(r.At):
				info.Through = a.membership.Through
				info.ExpiresAt = *a.membership.ExpiresAt
			default:
				continue
			}
			out = append(out, info)
		}
		return true
	})
	slices.SortFunc(out, func(a, b bus.AccessRequestInfo) int { return a.At.Compare(b.At) })
	return out
}

// effectiveMembership returns m with its expiry applied as of s.Now. A membership that was granted through another room
// (m.Through) ends when the user's membership in that room ends, even if the user later rejoins it.
func effectiveMembership(s State, m bus.Membership) bus.Membership {
	if m.Through == "" || m.ExpiresAt == nil || m.Answers == nil {
		return m.At(s.Now)
	}
	room := s.table.find(RoomKey(m.Through)).room
	trusted := s.table.find(MemberKey(m.Through, m.User))
	if room != nil && room.Status == bus.RoomActive && trusted.member != nil &&
		qualifiesForGrantTo(trusted.membership().At(s.Now), *m.Answers) {
		return m.At(s.Now)
	}
	if s.Now.Before(*m.ExpiresAt) {
		m.ExpiresAt = &s.Now
	}
	return m.At(s.Now)
}
