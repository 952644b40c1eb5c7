package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file decides what a request for access to a room grants.

// pendingRequest is a user's request for temporary access to a room, together with the records needed to decide it.
type pendingRequest struct {
	request           bus.AccessRequest
	room              bus.Room
	membership        record.Membership // the requester's membership in the requested room
	selfApproval      bool              // the requester is also the approver, so only grant_to can approve
	trustedMembership record.Membership // the requester's membership in the grant_to room
	setterExpiry      *time.Time        // the expiry of the user who set grant_to
}

// maxGrant returns the most that approving a user's request for temporary access to a room can give them: the requested
// role, for the requested duration. It returns an error if the request can't be approved.
//
// Normally somebody else must approve. However, a room can trust another room (its GrantTo setting), whose members may
// then approve their own requests. For such an approval, trustedRoom is set and the expiry may be earlier.
func (p pendingRequest) maxGrant(now time.Time) (grant bus.MemberGrant, trustedRoom bus.RoomID, err error) {
	request := p.request
	expiry := now.Add(p.request.Duration()).UTC().Truncate(time.Millisecond)

	// The request is decided if it was denied, or if it or a later request was approved. The membership's Answers field
	// holds the time at which the last approved request was made.
	alreadyDecided := request.Refused || (p.membership.Answers != nil && !request.At.After(*p.membership.Answers))

	switch {
	case alreadyDecided,
		request.At.IsZero(),                            // there is no request
		now.Sub(request.At) >= record.AccessRequestTTL, // it has expired
		p.room.Status != bus.RoomActive,
		request.At.Before(p.room.CreatedAt): // it is older than the room
		return grant, "", errNoPendingRequest
	case request.Role != bus.Reader && request.Role != bus.Writer:
		return grant, "", bus.E(bus.Forbidden, "an access request can only grant the reader or writer role")
	case !p.selfApproval: // somebody else approves: success, with nothing to adjust
	// Self-approval needs a trusted room that the user has been in since before the request. It never applies to an
	// encrypted room, whose key must come from an owner's client.
	case p.room.GrantTo == "" || p.room.Encrypted || !qualifiesForAutoApproval(p.trustedMembership, request.At):
		return grant, "", bus.E(bus.Forbidden, "you cannot approve your own request")
	default:
		// Self-approval is allowed. If the user is only a temporary member of the trusted room, the grant ends no later
		// than that membership.
		trustedRoom = p.room.GrantTo
		if p.trustedMembership.ExpiresAt != nil && p.trustedMembership.PermanentRole() == "" &&
			p.trustedMembership.ExpiresAt.Before(expiry) {
			expiry = *p.trustedMembership.ExpiresAt
		}

		// Nor may it outlast the user who made the GrantTo setting.
		expiry = *earlierExpiry(&expiry, p.setterExpiry)
	}

	return bus.MemberGrant{Role: request.Role, ExpiresAt: &expiry}, trustedRoom, nil
}

var errNoPendingRequest = bus.E(bus.NotFound, "this user has not asked for access to the room, or the request is already decided").
	WithHint("unibusctl room requests")

// GrantForRequest returns the role and expiry that requester gets if approver approves their request for access to room
// id. approver is zero for an operator who uses the ops seed. See pendingRequest.maxGrant for the rules and for
// trustedRoom.
func GrantForRequest(s State, id bus.RoomID, requester, approver bus.UserKey) (grant bus.MemberGrant, trustedRoom bus.RoomID, requestedAt time.Time, err error) {
	pending := loadPendingRequest(s, id, requester)
	pending.selfApproval = approver != (bus.UserKey{}) && s.Person(approver).First == s.Person(requester).First
	grant, trustedRoom, err = pending.maxGrant(s.Now)
	return grant, trustedRoom, pending.request.At, err
}

// qualifiesForAutoApproval reports whether trusted, a membership in the room named by Room.GrantTo, entitles its user to automatic
// approval of an access request. The membership must predate the request, and must not itself depend on a third room.
// It must also have had all topics since then.
func qualifiesForAutoApproval(trusted record.Membership, requestedAt time.Time) bool {
	wasMember := trusted.Status == bus.Present && !trusted.AddedAt.After(requestedAt)
	topicsChanged := trusted.TopicsChangedAt != nil && trusted.TopicsChangedAt.After(requestedAt)
	dependsOnThirdRoom := trusted.Through != "" && trusted.Afterwards == ""
	return wasMember && trusted.Topics == nil && !topicsChanged && !dependsOnThirdRoom
}

// loadPendingRequest gathers what is needed to decide requester's newest request for access to room id: the request,
// the room and the requester's memberships. Anything that doesn't exist is left zero.
func loadPendingRequest(s State, id bus.RoomID, requester bus.UserKey) (pending pendingRequest) {
	u, _, _ := s.User(requester)
	for _, r := range u.Requests() { // the newest is the last
		if r.Room == id {
			pending.request = r
		}
	}

	pending.room, _, _ = s.Room(id)

	// A room's GrantTo setting names a "trusted" room, whose members have their requests approved automatically. The
	// setting is void once the user who made it (the setter) has lost their permissions, so replace the stored value
	// with the checked one, which is then empty. Also note when the setter expires, because an automatic approval can't
	// last longer.
	pending.room.GrantTo, pending.setterExpiry, _ = GrantTo(s, pending.room)

	pending.membership, _, _ = s.Membership(id, requester)

	// Treat a request that has become invalid, for example through a suspension, as denied.
	if !pending.request.At.IsZero() && !IsRequestValid(s, requester, pending.request) {
		pending.request.Refused = true
	}

	// An automatic approval depends on the requester's membership of the trusted room.
	if trustedRoom, _, _ := s.Room(pending.room.GrantTo); trustedRoom.Status == bus.RoomActive {
		pending.trustedMembership, _, _ = s.Membership(pending.room.GrantTo, requester)
	}
	return pending
}

// IsRequestValid reports whether an access request is still valid: the user has had uninterrupted access since making
// it, and it was not decided for one of their former keys.
func IsRequestValid(s State, key bus.UserKey, request bus.AccessRequest) bool {
	requester, _, _ := s.User(key)

	// Walk back to the key that the user had when they made the request. Rotates is the key that a key replaced.
	for seen := map[bus.UserKey]bool{}; requester.Rotates != nil && requester.CreatedAt.After(request.At) && !seen[requester.Key]; {
		seen[requester.Key] = true // damaged records may form a cycle
		requester, _, _ = s.User(*requester.Rotates)

		// Answers is the time of the newest request that was approved for this former key. If that is this request or a
		// later one, the request has been decided.
		if m, _, _ := s.Membership(request.Room, requester.Key); m.Answers != nil && !request.At.After(*m.Answers) {
			return false
		}
	}

	// Check that the user has had access ever since. The zero Right asks only about access to the bus, not to a room.
	held, _ := HeldSince(s, requester.Key, Right{}, request.At)
	return held
}

// AccessRequests returns the pending access requests, and the automatically approved ones that still grant access,
// oldest first.
func AccessRequests(s State) []bus.AccessRequestInfo {
	out := []bus.AccessRequestInfo{}
	for _, e := range slices.SortedFunc(s.table.usersByTrait.all(string(hasRequests)), compareUsernames) {
		u := e.user
		if !u.ActiveAt(s.Now) {
			continue
		}

		requests := u.Requests()
		for i, r := range requests {
			if slices.ContainsFunc(requests[i+1:], func(later bus.AccessRequest) bool { return later.Room == r.Room }) {
				continue // superseded by a later request for the same room
			}

			if info, isOpen := describeAccessRequest(s, u, r); isOpen {
				out = append(out, info)
			}
		}
	}

	slices.SortFunc(out, func(a, b bus.AccessRequestInfo) int { return a.At.Compare(b.At) })
	return out
}

// describeAccessRequest describes u's request r. isOpen is true if the request is pending, or was approved
// automatically and still grants access.
func describeAccessRequest(s State, u *record.User, r bus.AccessRequest) (info bus.AccessRequestInfo, isOpen bool) {
	info = bus.AccessRequestInfo{
		Room: r.Room, SignPub: u.Key, Handle: u.Handle, Role: r.Role,
		Seconds: r.Seconds, Why: r.Why, At: r.At,
	}

	pending := loadPendingRequest(s, r.Room, u.Key)
	if grant, _, err := pending.maxGrant(s.Now); err == nil { // still pending
		info.ExpiresAt = *grant.ExpiresAt
		return info, true
	}

	// An automatic approval names, in Through, the trusted room of which the user is a member.
	membership := pending.membership
	isAutomatic := membership.Through != "" && membership.ExpiresAt != nil
	answersRequest := membership.Answers != nil && membership.Answers.Equal(r.At)
	if !isAutomatic || !answersRequest {
		return bus.AccessRequestInfo{}, false
	}
	info.Through = membership.Through
	info.ExpiresAt = *membership.ExpiresAt
	return info, true
}

// effectiveMembership returns m with its expiry applied as of s.Now. If m was approved automatically because the user
// is a member of another, trusted room (m.Through), it expires as soon as they leave that room, even if they rejoin
// later.
func effectiveMembership(s State, m record.Membership) record.Membership {
	if m.Through == "" || m.ExpiresAt == nil || m.Answers == nil {
		return m.At(s.Now)
	}

	trustedRoom := s.table.find(RoomKey(m.Through)).room
	trustedEntry := s.table.find(MemberKey(m.Through, m.User))

	// The user still qualifies if the trusted room is active, and they have been in it since before the access request
	// that was approved (at m.Answers).
	if trustedRoom != nil && trustedRoom.Status == bus.RoomActive && trustedEntry.member != nil &&
		qualifiesForAutoApproval(trustedEntry.membership().At(s.Now), *m.Answers) {
		return m.At(s.Now)
	}

	// The user no longer qualifies, so bring the expiry forward to now.
	if s.Now.Before(*m.ExpiresAt) {
		m.ExpiresAt = &s.Now
	}
	return m.At(s.Now)
}
