package accesscmd

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/record"
)

// This file has credential create --like. A user has only one key, so an application that changes its key without an outage
// needs a second machine user with the same access.

// copyAccess implements --like. It copies into m the role, quota, rooms and grants of an existing, active machine user,
// and that user's expiry unless m has one. It warns about whatever it leaves out.
func (m *machineAccess) copyAccess(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string) error {
	original, err := b.User(ctx, user)
	switch {
	case err != nil:
		return err
	case !original.Kind().IsMachine():
		return bus.E(bus.Conflict, "--like only copies the access of a machine user, and %s isn't one", original.Handle).
			WithHint("unibusctl user list --machines")
	case effectiveStatus(a, original.UserInfo) != string(bus.Active):
		return bus.E(bus.Conflict, "can't copy the access of %s, because that user is %s", original.Handle, effectiveStatus(a, original.UserInfo)).
			WithHint("unibusctl user show %s", original.Handle)
	}

	m.isCopy = true
	m.role = original.Role
	if original.Budget > 1 { // Budget is the quota, as a multiple of the default limits; 0 means 1
		m.copiedQuota = &original.Budget
	}
	if original.Kind().UsesSSO() {
		a.WarnAlways("%s uses single sign-on, but the new user won't, so your identity provider can't remove its access", original.Handle)
	}

	// Copy only an expiry that an admin has set. The deadline for the next single sign-on doesn't count.
	if fixedExpiry := original.FixedExpiry(); m.expires == nil && fixedExpiry != nil {
		deadline, err := a.ParseDeadline(fixedExpiry.UTC().Format(time.RFC3339))
		if err != nil {
			return err
		}
		m.expires = &deadline
	}

	m.copiedGrants = original.Grants
	for _, g := range original.Grants {
		if g.Inbox != "" {
			a.WarnAlways("each user has its own private inbox, so in account %s the application must change its inbox prefix from %s to %s",
				g.Account, g.Inbox, g.For(m.username).Inbox)
		}
		if g.Afterwards != nil {
			a.WarnAlways("the grant of %s for account %s is temporary, and the permissions that follow it aren't copied", original.Handle, g.Account)
		}
	}

	return m.copyRooms(ctx, a, b, original)
}

// copyRooms copies the room memberships of original into m, with their roles, topics and expiries. It skips encrypted
// rooms with a warning.
func (m *machineAccess) copyRooms(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, original bus.UserDetail) error {
	m.roomExpiry = map[bus.RoomID]*time.Time{}
	for _, room := range original.Rooms {
		members, err := cmdutil.OwnersAndUser(ctx, b, room.Room, original.NKey, false /* includeFormer */)
		if err != nil {
			return err
		}
		member := cmdutil.FindMember(members, original.NKey)
		if member.Status != bus.Present { // the membership has just ended
			continue
		}
		if room.Encrypted {
			a.WarnAlways("room %s is encrypted, so only its owners can add the new user: %s", room.Room,
				bus.Command("unibusctl room add %s %s %s", room.Room, m.username, cmdutil.MemberFlags(member.Role, member.ExpiresAt, room.Topics)))
			continue
		}
		if member.Afterwards != "" {
			a.WarnAlways("the role of %s in room %s is temporary, and the role that follows it isn't copied", original.Handle, room.Room)
		}

		m.rooms = append(m.rooms, bus.InvitedRoom{Room: room.Room, Role: member.Role, Topics: room.Topics})
		m.roomExpiry[room.Room] = member.ExpiresAt
	}
	return nil
}

// copyOfGrant returns the request that gives another user the grant g.
func copyOfGrant(g bus.GrantInfo) bus.GrantChange {
	change := record.GrantExactly(g.WithSharedAccessNamed())
	change.Expires = g.ExpiresAt != nil
	change.ExpiresAt = g.ExpiresAt
	change.Default = g.Default
	if g.MaxConnections != 0 {
		change.MaxConnections = &g.MaxConnections
	}
	return change
}
