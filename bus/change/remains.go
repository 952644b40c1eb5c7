package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// AccessLossImpact reports the side effects of a user's loss of access: invalidated invites, invitations and GrantTo settings,
// and rooms left without an owner. It returns nil if there are none. oldUser is the user's record before the change. room is
// empty if the change concerns all of the user's access. The result is informational: no decision depends on it.
func (s *Store) AccessLossImpact(ctx context.Context, oldUser bus.User, room bus.RoomID) *bus.AccessLossImpact {
	state := s.core.State()
	user, _, ok := state.User(oldUser.Key)
	if !ok || !user.Kind().MayJoinRooms() {
		return nil
	}
	var out bus.AccessLossImpact
	now := state.Now
	if room == "" && oldUser.Role == bus.Admin && cannotInviteReason(user, now) != "" {
		all, err := s.core.listInvites(ctx)
		if err != nil {
			s.core.log.Warn("whether a user has left invites is not known", "user", user.Handle, "err", err)
		}
		out.Invites = slices.DeleteFunc(append(all, reusableInviteInfos(state)...), func(i bus.InviteInfo) bool {
			return i.Status != bus.InviteOpen || i.CreatedBy != user.Key.NKey() || !now.Before(i.ExpiresAt)
		})
	}
	// A new key takes over the rooms of the old one. An expiry in the future leaves the same rooms without an owner
	// later.
	accessEnds := !user.ActiveAt(now) || (user.ExpiresAt != nil && !sameTime(user.ExpiresAt, oldUser.ExpiresAt))
	for _, m := range state.MembershipsOf(user.Key) {
		r, _, _ := state.Room(m.Room)
		switch {
		case user.RotatedTo != nil, r.Status != bus.RoomActive:
			continue
		case room == "" && accessEnds:
		case room == m.Room && m.Status == bus.Removed && m.Role == bus.Owner:
		default:
			continue
		}
		for _, i := range access.InvitationsTo(state, m.Room) {
			if _, invalidReason := state.Invitation(i.Membership); invalidReason != "" && i.AddedBy == user.Key.NKey() {
				invitee, _, _ := state.User(i.User)
				out.Invitations = append(out.Invitations, bus.OpenInvitation{Room: m.Room, User: i.User, Handle: invitee.Handle, Role: i.Role})
			}
		}
		if m.Role == bus.Owner && !slices.ContainsFunc(access.SelectMembers(state, m.Room, false, "", true), func(x bus.MemberInfo) bool {
			return x.SignPub != user.Key && x.IsPermanentOwner()
		}) {
			out.Rooms = append(out.Rooms, m.Room)
		}
	}
	out.GrantTo = endedGrantTo(state, user.Key, room)
	if len(out.Invites)+len(out.Invitations)+len(out.Rooms)+len(out.GrantTo) == 0 {
		return nil
	}
	return &out
}

// endedGrantTo returns the rooms whose automatic approval of access requests (Room.GrantTo) was set by user k and is no longer
// valid. If only is not empty, it checks just that room.
func endedGrantTo(state access.State, k bus.UserKey, only bus.RoomID) (out []bus.EndedGrantTo) {
	var rooms []access.RoomRevision
	if only == "" {
		rooms = state.Rooms()
	} else {
		room, _, _ := state.Room(only)
		rooms = []access.RoomRevision{{Room: room}}
	}
	p := state.Person(k)
	for _, r := range rooms {
		if r.GrantToBy == "" || r.Status != bus.RoomActive {
			continue
		}
		by, _ := bus.ParseUserKey(r.GrantToBy) // an operator's setting is never invalidated
		if _, _, reason := access.GrantTo(state, r.Room); reason != "" && p.HasKey(by) {
			out = append(out, bus.EndedGrantTo{Room: r.ID, GrantTo: r.GrantTo})
		}
	}
	return out
}
