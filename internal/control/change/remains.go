package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// AccessLossImpact tells an admin what else is affected after a user has lost access, to one room (onlyRoom) or to
// everything (onlyRoom is empty). oldUser is the user's record before the change. The result is only informational, and
// is nil if it would be empty. It lists:
//
//   - Invites: the tokens for registering new users that this user created, and that no longer work.
//   - Invitations: the offers to join a room that this user made, and that have lapsed.
//   - Rooms: those that are left without an owner.
//   - GrantTo: the automatic approval settings that this user made, and that are now void.
func (s *Store) AccessLossImpact(ctx context.Context, oldUser record.User, onlyRoom bus.RoomID) *bus.AccessLossImpact {
	state := s.core.State()
	user, _, ok := state.User(oldUser.Key)
	if !ok || !user.Kind().MayJoinRooms() {
		return nil
	}

	var impact bus.AccessLossImpact
	mayNoLongerInvite := oldUser.Role == bus.Admin && cannotInviteReason(user, state.Now) != ""
	if onlyRoom == "" && mayNoLongerInvite {
		impact.Invites = s.openInvitesBy(ctx, state, user)
	}

	for _, m := range lostMemberships(state, oldUser, user, onlyRoom) {
		impact.Invitations = append(impact.Invitations, lapsedInvitations(state, m.Room, user.Key)...)
		if m.Role == bus.Owner && !hasOtherPermanentOwner(state, m.Room, user.Key) {
			impact.Rooms = append(impact.Rooms, m.Room)
		}
	}

	impact.GrantTo = invalidatedGrantTo(state, user.Key, onlyRoom)
	if len(impact.Invites)+len(impact.Invitations)+len(impact.Rooms)+len(impact.GrantTo) == 0 {
		return nil
	}
	return &impact
}

// openInvitesBy returns the open, unexpired invites that user has created. A failure to list some is only logged.
func (s *Store) openInvitesBy(ctx context.Context, state access.State, user record.User) []bus.InviteInfo {
	singleUse, err := s.core.listInvites(ctx)
	if err != nil {
		s.core.log.Warn("whether a user has left invites is not known", "user", user.Handle, "err", err)
	}
	return slices.DeleteFunc(append(singleUse, reusableInviteInfos(state)...), func(i bus.InviteInfo) bool {
		return i.Status != bus.InviteOpen || i.CreatedBy != user.Key.NKey() || !state.Now.Before(i.ExpiresAt)
	})
}

// lostMemberships returns the memberships of active rooms that a user has lost by the change from oldUser to user. If
// onlyRoom isn't empty, the change concerned only that room, and counts only if it removed the user as an owner.
func lostMemberships(state access.State, oldUser, user record.User, onlyRoom bus.RoomID) (lost []record.Membership) {
	if user.RotatedTo != nil { // a new key takes over the rooms
		return nil
	}

	// A newly set expiry counts as losing all rooms even if it is in the future, because it will leave the same rooms
	// without an owner.
	hasNewExpiry := user.ExpiresAt != nil && !sameTime(user.ExpiresAt, oldUser.ExpiresAt)
	losesAllRooms := onlyRoom == "" && (!user.ActiveAt(state.Now) || hasNewExpiry)

	for _, m := range state.MembershipsOf(user.Key) {
		room, _, _ := state.Room(m.Room)
		isRemovedOwner := onlyRoom == m.Room && m.Status == bus.Removed && m.Role == bus.Owner
		if room.Status == bus.RoomActive && (losesAllRooms || isRemovedOwner) {
			lost = append(lost, m.Membership)
		}
	}
	return lost
}

// lapsedInvitations returns the invitations to room that inviter has made, and that are no longer valid.
func lapsedInvitations(state access.State, room bus.RoomID, inviter bus.UserKey) (lapsed []bus.OpenInvitation) {
	for _, invitation := range access.InvitationsTo(state, room) {
		_, invalidReason := state.Invitation(invitation.Membership)
		if invalidReason == "" || invitation.AddedBy != inviter.NKey() {
			continue
		}

		invitee, _, _ := state.User(invitation.User)
		lapsed = append(lapsed, bus.OpenInvitation{
			Room: room, User: invitation.User, Handle: invitee.Handle, Role: invitation.Role, ExpiresAt: invitation.ExpiresAt,
		})
	}
	return lapsed
}

// hasOtherPermanentOwner reports whether somebody other than user is a permanent owner of room.
func hasOtherPermanentOwner(state access.State, room bus.RoomID, user bus.UserKey) bool {
	owners := access.SelectMembers(state, room, false /* includeAbsent */, "" /* no user */, true /* includeOwners */)
	return slices.ContainsFunc(owners, func(owner bus.MemberInfo) bool {
		return owner.SignPub != user && owner.IsPermanentOwner()
	})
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
