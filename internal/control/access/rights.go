package access

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
)

// Access holds everything needed to authorize one user: the user's record, and their role in each room.
type Access struct {
	User     record.User
	Revision uint64
	Newest   uint64  // newest revision of all records behind this Access
	Rooms    []Grant // active rooms in which the user is present, sorted by id

	// ShiftEnd is the earliest expiry of a temporary membership in Rooms, or zero if there is none. The Access must be
	// recomputed after it.
	ShiftEnd time.Time

	Gateway bool // the user may make JetStream calls and requests in rooms

	// ForLogin sets these fields. ShiftEnd then also covers the expiry of the account grant and of the login token.
	login         Login
	accountRights *bus.AccountRights // nil for a login to the rooms

	rightsForDigest *bus.AccountRights // the permissions that rightsDigest hashes
}

// Grant describes a user's permissions in one room.
type Grant struct {
	Room      bus.RoomID
	Role      bus.RoomRole
	Durable   bool
	Encrypted bool
	Grown     bool // the room was made durable after its creation, so its non-durable subjects still work

	OwnQueuesOnly bool // the user may join no queue groups but protocol.OwnQueues

	// Topics is set if the membership is limited to some topics, with the username filled in. Role then applies only to
	// these topics, so code that doesn't look at Topics must reject the user.
	Topics *bus.TopicPermissions
}

// hasPlainSubjects reports whether the room uses the subjects of a non-durable room. It does if it is not durable, or was made
// durable after its creation.
func (g Grant) hasPlainSubjects() bool { return !g.Durable || g.Grown }

// coversSubscriptions reports whether g allows every subscription and topic that other allows. Making a room durable
// only adds to its members' permissions.
func (g Grant) coversSubscriptions(other Grant) bool {
	coversDurable := g.Durable || !other.Durable
	coversPlain := g.hasPlainSubjects() || !other.hasPlainSubjects()
	coversQueues := !g.OwnQueuesOnly || other.OwnQueuesOnly
	return g.Role.Rank() > 0 && coversDurable && coversPlain && coversQueues && g.Topics.Includes(other.Topics)
}

// Access collects what is needed to authorize the user with key k: their record, and their permissions in each room. It
// returns nil, nil if the user has no record, and an error if the record is unreadable. In both cases the caller must
// deny access.
func (s State) Access(k bus.UserKey) (*Access, error) {
	e := s.table.find(k.Hex())
	switch {
	case e.err != nil:
		return nil, s.UserNotFoundError(k) // despite its name, this returns an Internal error for an unreadable record
	case e.user == nil:
		return nil, nil
	}

	result := &Access{User: *e.user, Revision: e.revision, Rooms: []Grant{}}

	// A webhook has no memberships. Its own record names its single room.
	if hook := e.user.Hook; hook != nil {
		if r, _, _ := s.Room(hook.Room); r.Status == bus.RoomActive && r.Durable && !r.Encrypted {
			result.Rooms = append(result.Rooms, Grant{Room: hook.Room, Role: hook.Role(), Durable: true})
		}
		return result, nil
	}

	// Newest tracks the highest revision among all the records that are read here, so that callers can tell how up to
	// date the result is.
	result.Newest = max(e.revision, s.NewestMembership(k))

	// Unlike hooks, users may make JetStream calls and requests in rooms, through the membership service's gateway.
	result.Gateway = true

	for _, m := range s.MembershipsOf(k) {
		room, _, ok := s.Room(m.Room)
		result.Newest = max(result.Newest, s.table.find(RoomKey(m.Room)).revision)

		// Only a current membership of an active room counts. Topic limits can't be enforced in an encrypted room, so a
		// membership with such limits grants nothing there.
		if !ok || room.Status != bus.RoomActive || m.Status != bus.Present || (room.Encrypted && m.Topics != nil) {
			continue
		}

		// ShiftEnd is when the first temporary membership expires, and the result must be recomputed.
		if m.ExpiresAt != nil && (result.ShiftEnd.IsZero() || m.ExpiresAt.Before(result.ShiftEnd)) {
			result.ShiftEnd = *m.ExpiresAt
		}

		// If the room restricts queue groups, only members who may publish to the whole room can join any group.
		// Readers (ownQueuesOnly) and members with topic limits can join only their own.
		result.Rooms = append(result.Rooms, Grant{
			Room: m.Room, Role: m.Role, Durable: room.Durable, Encrypted: room.Encrypted, Grown: room.DurableSince != nil, // Grown: the room was converted to durable
			OwnQueuesOnly: ownQueuesOnly(room, m.Role) || (room.RestrictQueues && m.Topics != nil),
			Topics:        m.Topics.Expand(e.user.Handle), // fills the username into the topic patterns
		})
	}
	return result, nil
}

// IsCurrent reports whether no temporary membership has expired since the Access was computed.
func (a *Access) IsCurrent(now time.Time) bool { return a.ShiftEnd.IsZero() || now.Before(a.ShiftEnd) }

// Admitted reports whether the user may connect to the bus at time now. The user must be active, not expired, not a webhook,
// and in no more rooms than one connection can carry. reason is a short label for logs, metrics and the audit log.
func (a *Access) Admitted(now time.Time) (ok bool, reason string) {
	switch {
	case !a.User.Kind().MayConnect():
		return false, "hook"
	case a.User.Status == bus.Revoked:
		return false, "revoked"
	case a.User.Status == bus.Suspended:
		return false, "suspended"
	case a.User.Status != bus.Active:
		return false, "unknown_status"
	case !a.User.ActiveAt(now):
		return false, "expired"
	case len(a.Rooms) > record.MaxRoomsPerUser:
		return false, "too_many_rooms"
	}
	return true, "active"
}

// IsSuspended reports whether the user is suspended but not expired. Their clients are then
// admitted to the account WAIT, where nobody can publish.
func (a *Access) IsSuspended(now time.Time) bool {
	return a.User.Kind().MayConnect() && a.User.Status == bus.Suspended && !a.User.ExpiredAt(now)
}

// Permissions returns the NATS subjects to which the user may publish and subscribe, each with the room and role that
// grant it. Together with DeniedQueues, this is the whole access policy of BUS, the NATS account that contains the
// rooms.
//
// If publish is empty, the credential must deny all subjects, because nats-server treats an empty list as allowing
// everything.
func (a *Access) Permissions() (publish, subscribe []bus.SubjectRule) {
	publish = make([]bus.SubjectRule, 0, len(a.Rooms))
	subscribe = make([]bus.SubjectRule, 0, len(a.Rooms)+2)

	// Every user receives replies, and notices about their own access.
	subscribe = append(subscribe, bus.SubjectRule{Subject: protocol.InboxSubscribe(a.User.Key)},
		bus.SubjectRule{Subject: protocol.NoticeSubscribe(a.User.Key)})

	publishSubject := protocol.RoomPublishBy(a.User.Key)
	for _, g := range a.Rooms {
		if g.Topics != nil { // the membership is limited to some topics
			publish, subscribe = g.withTopicRules(publish, subscribe, a)
			continue
		}
		if g.Role.MayPublish() {
			publish = append(publish, bus.SubjectRule{Subject: publishSubject(g.Room), Room: g.Room, Role: g.Role})
		}
		if g.Role.Rank() == 0 {
			continue // an unknown role grants nothing
		}
		if g.hasPlainSubjects() { // the room isn't durable, or was made durable later
			subscribe = g.subscribeRules(subscribe, protocol.RoomSubscribe(g.Room), a.User.Key)
		}
		if g.Durable { // a durable room's messages arrive on its feed once they are stored
			subscribe = g.subscribeRules(subscribe, protocol.FeedSubscribe(g.Room), a.User.Key)
		}
	}

	if a.Gateway {
		return a.withGatewayRules(publish, subscribe)
	}
	return publish, subscribe
}

// withGatewayRules appends the permissions for using the gateway, the service that checks users' JetStream calls and requests.
// Rules that name no room grant nothing by themselves: the gateway authorizes each request.
func (a *Access) withGatewayRules(publish, subscribe []bus.SubjectRule) (_, _ []bus.SubjectRule) {
	for _, subject := range protocol.GatewayPublish(a.User.Key) {
		publish = append(publish, bus.SubjectRule{Subject: subject})
	}
	subscribe = append(subscribe, bus.SubjectRule{Subject: protocol.ServiceDiscovery})

	// Writers of a whole, unencrypted room may also receive requests and send replies there.
	for _, g := range a.Rooms {
		if g.Role.MayPublish() && !g.Encrypted && g.Topics == nil {
			publish = append(publish, bus.SubjectRule{Subject: protocol.RoomReply(g.Room), Room: g.Room, Role: g.Role})
			subscribe = append(subscribe, bus.SubjectRule{Subject: protocol.RequestSubscribe(g.Room), Room: g.Room, Role: g.Role})
		}
	}
	return publish, subscribe
}

// MayPublish reports whether the user or webhook may write messages on every topic of room at time now. It is false for
// a membership that is limited to some topics: see MayPublishTopic.
func (a *Access) MayPublish(room bus.RoomID, now time.Time) bool {
	g := a.activeGrant(room, now)
	return g.Role.MayPublish() && g.Topics == nil
}

// activeGrant returns the grant of the user or webhook for room, or the zero Grant if they have no access there at time now.
func (a *Access) activeGrant(room bus.RoomID, now time.Time) Grant {
	active, _ := a.Admitted(now)
	if a.User.Kind().IsHook() {
		active = a.User.ActiveAt(now) // Admitted rejects webhooks, because they can't connect to NATS
	}

	i, found := slices.BinarySearchFunc(a.Rooms, room, func(g Grant, id bus.RoomID) int { return cmp.Compare(g.Room, id) })
	if !active || !found {
		return Grant{}
	}
	return a.Rooms[i]
}

// OwnersToNotify returns, by room, the owners who must be told that their encrypted room needs a new key after the
// change c. It covers the rooms that the changed user has left or may have left, and errs on the side of including a
// room.
func (s State) OwnersToNotify(c Change) map[bus.RoomID][]bus.UserKey {
	var rooms []bus.RoomID
	switch {
	case c.User == (bus.UserKey{}): // not a change to a user or a membership
		return nil
	case c.Room != "": // a membership changed
		if m, _, ok := s.Membership(c.Room, c.User); ok && (m.Status == bus.Invited || m.Status == bus.Declined) {
			return nil // an invited user has no key yet
		}
		rooms = []bus.RoomID{c.Room}
	default: // a user record changed
		if u, _, ok := s.User(c.User); ok && u.ActiveAt(s.Now) && u.InterruptedAt == nil {
			return nil // the user is active, and no gap in their access is recorded
		}
		for _, m := range s.MembershipsOf(c.User) {
			if m.Status == bus.Present {
				rooms = append(rooms, m.Room)
			}
		}
	}

	ownersByRoom := map[bus.RoomID][]bus.UserKey{}
	for _, id := range rooms {
		if r, _, ok := s.Room(id); !ok || !r.Encrypted || r.Status != bus.RoomActive {
			continue
		}
		for _, m := range s.Members(id) {
			if m.Status == bus.Present && m.Role == bus.Owner && m.User != c.User {
				ownersByRoom[id] = append(ownersByRoom[id], m.User)
			}
		}
	}
	return ownersByRoom
}

// Affected returns the users whose Access may be altered by the change c. For a change to a room, those are all its
// current and former members, and its webhooks.
func (s State) Affected(c Change) (users []bus.UserKey) {
	if c.Room == "" || c.User != (bus.UserKey{}) {
		return []bus.UserKey{c.User}
	}

	for _, m := range s.Members(c.Room) {
		users = append(users, m.User)
	}
	for e := range withPrefix(s.table.hooks, string(c.Room)+" ") {
		users = append(users, e.user.Key)
	}
	return users
}
