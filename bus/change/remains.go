package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// AccessLossImpact reports the side effects of a user's loss of access: invalidated invites, room invitations and
// automatic approval (GrantTo) settings, and rooms left without an owner. It returns nil if there are none. oldUser is
// the user's record before the change. room is empty if the change concerns all of the user's access. The result is
// informational: no decision depends on it.
func (s *Store) AccessLossImpact(ctx context.Context, oldUser bus.User, room bus.RoomID) *bus.AccessLossImpact {
	state := s.core.State()
	user, _, ok := state.User(oldUser.Key)
	if !ok || !user.Kind().MayJoinRooms() {
		return nil
	}

	var impact bus.AccessLossImpact
	now := state.Now

	// If the user was an admin and may no longer invite, list the open, unexpired invites that they created.
	if room == "" && oldUser.Role == bus.Admin && cannotInviteReason(user, now) != "" {
		all, err := s.core.listInvites(ctx)
		if err != nil {
			s.core.log.Warn("whether a user has left invites is not known", "user", user.Handle, "err", err)
		}
		impact.Invites = slices.DeleteFunc(append(all, reusableInviteInfos(state)...), func(i bus.InviteInfo) bool {
			return i.Status != bus.InviteOpen || i.CreatedBy != user.Key.NKey() || !now.Before(i.ExpiresAt)
		})
	}
	// Find the rooms that the user has lost. An expiry in the future counts too, because it leaves the same rooms
	// without an owner later.
	accessEnds := !user.ActiveAt(now) || (user.ExpiresAt != nil && !sameTime(user.ExpiresAt, oldUser.ExpiresAt))
	for _, m := range state.MembershipsOf(user.Key) {
		memberRoom, _, _ := state.Room(m.Room)
		switch {
		case user.RotatedTo != nil, memberRoom.Status != bus.RoomActive: // a new key takes over the rooms of the old one
			continue
		case room == "" && accessEnds: // the user loses all their rooms
		case room == m.Room && m.Status == bus.Removed && m.Role == bus.Owner: // the user was removed as an owner of this room
		default:
			continue
		}

		// List the user's invitations to this room that are no longer valid.
		for _, invitation := range access.InvitationsTo(state, m.Room) {
			if _, invalidReason := state.Invitation(invitation.Membership); invalidReason != "" && invitation.AddedBy == user.Key.NKey() {
				invitee, _, _ := state.User(invitation.User)
				impact.Invitations = append(impact.Invitations,
					bus.OpenInvitation{Room: m.Room, User: invitation.User, Handle: invitee.Handle, Role: invitation.Role})
			}
		}

		// List the room if the user was an owner, and it has no other permanent owner.
		if m.Role == bus.Owner && !slices.ContainsFunc(access.SelectMembers(state, m.Room, false /* all */, "", true /* owners */),
			func(member bus.MemberInfo) bool {
				return member.SignPub != user.Key && member.IsPermanentOwner()
			}) {
			impact.Rooms = append(impact.Rooms, m.Room)
		}
	}

	impact.GrantTo = invalidatedGrantTo(state, user.Key, room)
	if len(impact.Invites)+len(impact.Invitations)+len(impact.Rooms)+len(impact.GrantTo) == 0 {
		return nil
	}
	return &impact
}

// invalidatedGrantTo returns the rooms whose automatic approval of access requests (Room.GrantTo) was set by user k and
// is no longer valid. If onlyRoom is not empty, it checks just that room.
func invalidatedGrantTo(state access.State, k bus.UserKey, onlyRoom bus.RoomID) (invalidated []bus.EndedGrantTo) {
	var rooms []access.RoomRevision
	if onlyRoom == "" {
		rooms = state.Rooms()
	} else {
		room, _, _ := state.Room(onlyRoom)
		rooms = []access.RoomRevision{{Room: room}}
	}

	person := state.Person(k) // user k, including their keys before and after key rotations
	for _, r := range rooms {
		if r.GrantToBy == "" || r.Status != bus.RoomActive {
			continue
		}
		setBy, _ := bus.ParseUserKey(r.GrantToBy) // an operator's setting is never invalidated

		// A nonempty reason says why the setting has become invalid.
		if _, _, reason := access.GrantTo(state, r.Room); reason != "" && person.HasKey(setBy) {
			invalidated = append(invalidated, bus.EndedGrantTo{Room: r.ID, GrantTo: r.GrantTo})
		}
	}
	return invalidated
}
