package gateway

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// expiryMargin is how much earlier the gateway treats a temporary membership as expired than other components do. The
// margin gives it time to stop the user's deliveries. That cannot be done afterwards as for a removal, because an
// expiry writes no change whose acknowledgement could be delayed.
const expiryMargin = 2 * time.Second

// requirement describes the permission that a request requires of its caller.
type requirement struct {
	room    bus.RoomID // empty: the caller only has to be a valid user
	role    bus.RoomRole
	durable bool // the room must have a stream
	// appliesTopics says that the caller of decide enforces the grant's topic permissions. Otherwise a member who is
	// limited to some topics is rejected.
	appliesTopics bool
}

// requirement returns the permission that the JetStream API call requires. Every member may read, using their own
// consumers, to which the gateway applies the member's topic limits. A shared consumer delivers each message to only
// one caller, so only writers may pull from it and only owners may configure it.
func (c *apiCall) requirement() requirement {
	r := requirement{room: c.room, role: bus.Reader, durable: true, appliesTopics: true}
	if isSharedName(c.consumer) {
		r.appliesTopics = false // it covers the whole room, so reject members who are limited to some topics
		switch c.op {
		case opPull:
			r.role = bus.Writer
		case opConsumerCreate, opConsumerDelete:
			r.role = bus.Owner
		}
	}
	return r
}

// decide checks whether a caller has the permission that a JetStream call or request requires (need), and returns the
// caller's grant for the room. Every gateway request is authorized here. It is a pure function.
//
// userAccess is nil if the caller has no access. It must be computed for the time now+expiryMargin, so that deliveries
// can be stopped before a temporary membership expires.
func decide(userAccess *access.Access, now time.Time, need requirement) (access.Grant, error) {
	if userAccess == nil || !userAccess.Gateway { // Gateway: the user may make JetStream calls in rooms
		return access.Grant{}, errNoStream
	}
	if admitted, _ := userAccess.Admitted(now); !admitted {
		return access.Grant{}, errNoStream
	}
	if need.room == "" { // any valid user may do this
		return access.Grant{}, nil
	}

	grant := findGrant(userAccess, need.room)
	switch {
	case grant.Role.Rank() == 0: // not a member, which must look the same as a missing room
		return access.Grant{}, errNoStream
	case grant.Encrypted:
		return grant, errEncrypted
	case need.durable && !grant.Durable:
		return grant, errNotDurable
	case grant.Topics != nil && !need.appliesTopics: // the member is limited to some topics, which this call can't enforce
		return grant, errLimited
	case grant.Role.Rank() >= need.role.Rank():
		return grant, nil
	case need.role == bus.Owner:
		return grant, errNotOwner
	}
	return grant, errNotWriter
}

func findGrant(a *access.Access, room bus.RoomID) access.Grant {
	i, found := slices.BinarySearchFunc(a.Rooms, room, func(g access.Grant, id bus.RoomID) int { return cmp.Compare(g.Room, id) })
	if !found {
		return access.Grant{}
	}
	return a.Rooms[i]
}

// check authorizes user for need against the current View. It returns errNoLease if the View's lease is not valid,
// because the data may then be stale. It does not delay concurrent changes to the user; callers that need that must
// call View.Hold.
func (g *Gateway) check(user bus.UserKey, need requirement) (access.Grant, error) {
	// Read the lease before the decision and check it afterwards, so that it covers the whole decision.
	leaseExpiry, _ := g.cfg.View.Lease()
	now := g.cfg.Now()
	grant, err := decide(g.accessOf(user, now), now, need)
	if !g.cfg.View.IsLeaseValid(leaseExpiry) {
		return access.Grant{}, errNoLease
	}
	return grant, err
}

// checkCall authorizes a JetStream call, including the subjects that it names.
func (g *Gateway) checkCall(user bus.UserKey, call *apiCall) error {
	grant, err := g.check(user, call.requirement())
	if err != nil {
		return err
	}
	return decideTopics(grant, call)
}

// authorize checks that user has at least the given role in room. Unlike a JetStream call, it does not require the room
// to be durable. The caller must apply the topic permissions of the grant.
func (g *Gateway) authorize(user bus.UserKey, room bus.RoomID, role bus.RoomRole) (access.Grant, error) {
	return g.check(user, requirement{room: room, role: role, appliesTopics: true})
}

// grantOf returns a user's grant for a room, whose Role is empty if the user has no access. It does not check the
// View's lease, so the result may be stale.
func (g *Gateway) grantOf(user bus.UserKey, room bus.RoomID) access.Grant {
	now := g.cfg.Now()
	grant, _ := decide(g.accessOf(user, now), now, requirement{room: room, appliesTopics: true})
	return grant
}

// accessOf returns a user's access without the temporary memberships that end within expiryMargin, or nil.
func (g *Gateway) accessOf(user bus.UserKey, now time.Time) *access.Access {
	a, _ := g.cfg.View.Access(user) // nil if the record is unreadable
	if a != nil && !a.IsCurrent(now.Add(expiryMargin)) {
		a, _ = g.stateAheadByExpiryMargin().Access(user)
	}
	return a
}

// stateAheadByExpiryMargin returns the records as they will be after expiryMargin, if nobody changes them.
func (g *Gateway) stateAheadByExpiryMargin() access.State {
	state := g.cfg.View.State()
	state.Now = state.Now.Add(expiryMargin)
	return state
}
