package access

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// The storage of a durable room, and of a room's files, is charged to one person, the payer: the user who last raised
// its limit, or else the room's creator. Otherwise one owner could use up the quota of another. If the payer is no
// longer an owner, the longest-standing owner is charged, so that reserved space is never left uncharged.

// canBeCharged reports whether a room's storage may be charged to the quota of user k, whose membership in the room is m. The
// user must be able to free the space, and so must be an active owner or admin. Admins have no quota, so a limit that an admin
// has raised is charged to nobody.
func (s State) canBeCharged(k bus.UserKey, m record.Membership) bool {
	u, _, _ := s.User(k)
	isOwner := m.Status == bus.Present && m.Role == bus.Owner
	return u.ActiveAt(s.Now) && (u.Role == bus.Admin || isOwner)
}

// Payer returns the newest key of the user whose quota a room's storage is charged to. That is whoever last raised the
// room's limit, or else its creator, provided that they are still an active owner or admin. Otherwise it is the
// longest-standing owner.
func (s State) Payer(id bus.RoomID) bus.UserKey {
	r, _, _ := s.Room(id)

	recordedPayer := s.NewestKey(cmp.Or(r.Payer, r.Creator))
	for _, k := range []bus.UserKey{recordedPayer, s.NewestKey(r.Creator)} {
		if m, _, _ := s.Membership(r.ID, k); s.canBeCharged(k, m) {
			return k
		}
	}

	// Fall back to the longest-standing owner, so that the space isn't left uncharged.
	owners := slices.DeleteFunc(s.owners(r.ID), func(m MembershipRevision) bool { return !s.canBeCharged(m.User, m.Membership) })
	if len(owners) == 0 {
		return recordedPayer
	}
	return slices.MinFunc(owners, func(a, b MembershipRevision) int {
		return cmp.Or(a.AddedAt.Compare(b.AddedAt), slices.Compare(a.User[:], b.User[:]))
	}).User
}

// NewestKey returns the last key in the chain of rotations that starts at k, or k itself if it was never replaced. The
// chain stops before a key with which another host reclaimed the username, because that key inherits nothing, such as
// messages or consumers.
func (s State) NewestKey(k bus.UserKey) bus.UserKey {
	u, _, _ := s.User(k)
	for next := range s.successors(u) {
		if next.IsReclaimed() {
			break
		}
		k = next.Key
	}
	return k
}

// RoomsOf returns the rooms that a person has created and that still exist.
func (s State) RoomsOf(p Person) (rooms []bus.Room) {
	return s.roomsWhere(func(r bus.Room) bool { return p.HasKey(r.Creator) && r.Exists() })
}

// CountRetiredBy returns the number of rooms and webhooks that p created and that no longer exist. Their records are kept
// permanently.
func (s State) CountRetiredBy(p Person) int {
	gone := s.roomsWhere(func(r bus.Room) bool { return p.HasKey(r.Creator) && !r.Exists() })
	_, retiredHooks := s.countHooks(p)
	return len(gone) + retiredHooks
}

// RoomsChargedTo returns the rooms that are charged to a person's quota, including archived ones.
func (s State) RoomsChargedTo(p Person) (rooms []bus.Room) {
	return s.roomsWhere(func(r bus.Room) bool { return p.HasKey(s.Payer(r.ID)) })
}

// DurableRooms returns all durable rooms, archived ones included.
func (s State) DurableRooms() []bus.Room {
	return s.roomsWhere(func(r bus.Room) bool { return r.Durable })
}

func (s State) roomsWhere(wanted func(bus.Room) bool) (rooms []bus.Room) {
	for e := range withPrefix(s.table.records, RoomKey("")) {
		if e.room != nil && wanted(*e.room) {
			rooms = append(rooms, *e.room)
		}
	}
	return rooms
}
