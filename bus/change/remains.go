package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// Remains returns what a user leaves behind after a change, or nil. was is the user's
// record before the change. room is empty if the change concerns the whole access, and
// not only a membership. The data are for people: no decision depends on them.
func (s *Store) Remains(ctx context.Context, was bus.User, room bus.RoomID) *bus.Remains {
	state := s.hub.State()
	is, _, ok := state.User(was.Key)
	if !ok || is.Hook != nil {
		return nil
	}
	var out bus.Remains
	now := state.Now
	if room == "" && was.Role == bus.Admin && notInviting(is, now) != "" {
		all, err := s.hub.invites(ctx)
		if err != nil {
			s.hub.log.Warn("whether a user has left invites is not known", "user", is.Handle, "err", err)
		}
		out.Invites = slices.DeleteFunc(all, func(i bus.InviteInfo) bool {
			return i.Status != bus.InviteOpen || i.CreatedBy != is.Key.NKey() || !now.Before(i.ExpiresAt)
		})
	}
	// A new key takes over the rooms of the old one. An access that ends later leaves
	// the same rooms without an owner then.
	ends := !is.ActiveAt(now) || is.ExpiresAt != nil && !sameTime(is.ExpiresAt, was.ExpiresAt)
	for _, m := range state.MembershipsOf(is.Key) {
		r, _, _ := state.Room(m.Room)
		switch {
		case is.RotatedTo != nil, r.Status != bus.RoomActive:
			continue
		case room == "" && ends:
		case room == m.Room && m.Status == bus.Removed && m.Role == bus.Owner:
		default:
			continue
		}
		members := access.MemberInfos(state, m.Room, true)
		for _, x := range members {
			i, _, _ := state.Membership(m.Room, x.SignPub)
			if _, void := state.Invitation(i); void != "" && i.AddedBy == is.Key.NKey() {
				out.Invitations = append(out.Invitations, bus.OpenInvitation{Room: m.Room, User: x.SignPub, Handle: x.Handle, Role: x.Role})
			}
		}
		if m.Role == bus.Owner && !slices.ContainsFunc(members, func(x bus.MemberInfo) bool { return x.SignPub != is.Key && x.Owns() }) {
			out.Rooms = append(out.Rooms, m.Room)
		}
	}
	out.GrantTo = endedGrantTo(state, is.Key, room)
	if len(out.Invites)+len(out.Invitations)+len(out.Rooms)+len(out.GrantTo) == 0 {
		return nil
	}
	return &out
}

// endedGrantTo returns where the grant_to of a person has ended, in one room or in all.
func endedGrantTo(state access.State, k bus.UserKey, only bus.RoomID) (out []bus.EndedGrantTo) {
	rooms, p := []access.RoomRevision{{}}, state.Person(k)
	if rooms[0].Room, _, _ = state.Room(only); only == "" {
		rooms = state.Rooms()
	}
	for _, r := range rooms {
		if r.GrantToBy == "" || r.Status != bus.RoomActive {
			continue
		}
		by, _ := bus.ParseUserKey(r.GrantToBy) // that of an operator never ends
		if _, _, why := access.GrantTo(state, r.Room); why != "" && p.Had(by) {
			out = append(out, bus.EndedGrantTo{Room: r.ID, GrantTo: r.GrantTo})
		}
	}
	return out
}
