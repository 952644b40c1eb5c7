package ui

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/memberloss"
)

// previewMember returns what adding a member to a room, or changing their role, would do. It changes nothing.
func previewMember(ctx context.Context, s *server, in membershipRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := s.checkNewMember(ctx, in); err != nil {
		return nil, err
	}

	preview, err := s.API.PreviewMember(ctx, in.Room, in.User, in.memberGrant(s.now()))
	comparison, err := compareAccess(preview, err)
	if err != nil || in.IsNew {
		return comparison, err
	}

	warnings, err := s.memberWarnings(ctx, in.Room, in.User, preview.After)
	comparison.Warnings = append(comparison.Warnings, warnings...)
	return comparison, err
}

// previewRemoval returns the warnings about removing a member from a room. It changes nothing.
func previewRemoval(ctx context.Context, s *server, in roomUserRequest) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.memberWarnings(ctx, in.Room, in.User, nil /* after */)
}

// memberWarnings says what can't be undone if the member with this nkey is left with the access in after.
func (s *server) memberWarnings(ctx context.Context, id bus.RoomID, nkey string, after []bus.AccessPeriod) ([]string, error) {
	room, err := s.API.Room(ctx, id)
	if err != nil {
		return nil, err
	}
	warnings := []string{}
	i := slices.IndexFunc(room.Members, func(m bus.MemberInfo) bool { return m.NKey == nkey })
	if i < 0 {
		return warnings, nil
	}

	staysOwner := slices.ContainsFunc(after, func(p bus.AccessPeriod) bool { return p.Role == bus.Owner && p.ExpiresAt == nil })
	if owner, isOnly := memberloss.LastOwner(room.Members); isOnly && owner.NKey == nkey && !staysOwner {
		warning := fmt.Sprintf("%s is the last permanent owner. Without one, only an admin can add members", owner.Handle)
		if room.Encrypted {
			warning += ", and nobody can give them the room's key"
		}
		warnings = append(warnings, warning+".")
	}

	change := memberloss.Change{Room: room.RoomInfo, Member: room.Members[i], After: after}
	for _, warning := range change.Warnings(ctx, s.API) {
		warnings = append(warnings, warning+".")
	}
	return warnings, nil
}

// checkNewMember returns a bus.Conflict error if the form that adds a member names an existing one, whose role it would
// replace with its default.
func (s *server) checkNewMember(ctx context.Context, in membershipRequest) error {
	if !in.IsNew {
		return nil
	}
	members, err := s.API.FindMembers(ctx, in.Room, client.MemberQuery{User: in.User})
	if err != nil {
		return err
	}

	for _, m := range members {
		if m.UserStatus != bus.Revoked && slices.Contains([]string{string(m.Handle), m.NKey, m.SignPub.Hex()}, in.User) {
			return bus.E(bus.Conflict, "the user %s is already in this room, as %s. To change that, select them in the list of members", m.Handle, m.Role)
		}
	}
	return nil
}
