package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// AccessLossImpact tells an admin what else is affected after a user has lost access, to one room (onlyRoom) or to
// everything (onlyRoom is empty). oldUser is the user's record before the change. The result is only informational, and
// is nil if it would be empty. It lists:
//
//   - Invites: the tokens for registering new users that this user created, and that no longer work.
//   - Invitations: the offers to join a room that this user made, and that have lapsed.
//   - Rooms: those that are left without an owner.
//   - GrantTo: the automatic approval settings that this user made, and that are now void.
func (s *Store) AccessLossImpact(ctx context.Context, oldUser bus.User, onlyRoom bus.RoomID) *bus.AccessLossImpact {
	state := s.core.State()
	user, _, ok := state.User(oldUser.Key)
	if !ok || !user.Kind().MayJoinRooms() {
		return nil
	}

	var impact bus.AccessLossImpact
	now := state.Now

	// If the user was an admin and may no longer invite, list the open, unexpired invites that they created.
	if onlyRoom == "" && oldUser.Role == bus.Admin && cannotInviteReason(user, now) != "" {
		all, err := s.core.listInvites(ctx)
		if err != nil {
			s.core.log.Warn("whether a user has left invites is not known", "user", user.Handle, "err", err)
		}
		impact.Invites = slices.DeleteFunc(append(all, reusableInviteInfos(state)...), func(i bus.InviteInfo) bool {
			return i.Status != bus.InviteOpen || i.CreatedBy != user.Key.NKey() || !now.Before(i.ExpiresAt)
		})
	}
	// A newly set expiry counts as losing all rooms even if it is in the future, because it will leave the same rooms
	// without an owner.
	losesAllRooms := !user.ActiveAt(now) || (user.ExpiresAt != nil && !sameTime(user.ExpiresAt, oldUser.ExpiresAt))
	for _, m := range state.MembershipsOf(user.Key) {
		memberRoom, _, _ := state.Room(m.Room)

		// Skip the rooms that the user hasn't lost. The two empty cases are the lost ones, and go on to the code below.
		switch {
		case user.RotatedTo != nil, memberRoom.Status != bus.RoomActive: // a new key takes over the rooms; an archived room doesn't matter
			continue
		case onlyRoom == "" && losesAllRooms: // lost, along with all others
		case onlyRoom == m.Room && m.Status == bus.Removed && m.Role == bus.Owner: // lost by being removed as its owner
		default:
			continue
		}

		// List the user's invitations to this room that are no longer valid.
		for _, invitation := range access.InvitationsTo(state, m.Room) {
			if _, invalidReason := state.Invitation(invitation.Membership); invalidReason != "" && invitation.AddedBy == user.Key.NKey() {
				invitee, _, _ := state.User(invitation.User)
				impact.Invitations = append(impact.Invitations, bus.OpenInvitation{
					Room: m.Room, User: invitation.User, Handle: invitee.Handle, Role: invitation.Role, ExpiresAt: invitation.ExpiresAt,
				})
			}
		}

		// If the user was an owner, go through the room's owners. List the room unless somebody else is a permanent
		// one.
		if m.Role == bus.Owner && !slices.ContainsFunc(access.SelectMembers(state, m.Room, false /* includeAbsent */, "" /* no user */, true /* includeOwners */),
			func(member bus.MemberInfo) bool {
				return member.SignPub != user.Key && member.IsPermanentOwner()
			}) {
			impact.Rooms = append(impact.Rooms, m.Room)
		}
	}

	impact.GrantTo = invalidatedGrantTo(state, user.Key, onlyRoom)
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
