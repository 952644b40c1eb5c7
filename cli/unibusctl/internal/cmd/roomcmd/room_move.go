package roomcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// roomMoveCommand returns the "room move" command.
func roomMoveCommand(a *cmdutil.App) *cli.Command {
	var from, to bus.RoomID
	return &cli.Command{
		Name: "move", ArgsUsage: "ROOM NEW", Usage: "copy a room's members and description to another room",
		Description: "Copies the members of ROOM to the room NEW, along with its description if NEW has none. Messages, files\n" +
			"and other settings are not copied.\n\n" +
			"Use this when you need a setting that can't be changed on an existing room, such as encryption. Create\n" +
			"the room NEW first. The members of ROOM are then added to it with the same roles, as if by `unibusctl\n" +
			"room add`.\n\n" +
			"The command also lists what else it doesn't copy: webhooks, pending invitations, and members whose access comes from a " +
			"request, a single sign-on group or another room (`unibusctl room set --grant-to`).\n\n" +
			"The old room's description is changed to point to NEW, and a notice is posted there if you have write\n" +
			"access. The old room stays open until you archive it. If the command is interrupted, run it again.\n\n" +
			"   unibusctl room create vault --durable --encrypted\n" +
			"   unibusctl room move ops vault",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&from, bus.ParseRoomID), cmdutil.ParseInto(&to, bus.ParseRoomID)),
		Action: func(c *cli.Context) error { return runRoomMove(c.Context, a, from, to) },
	}
}

// grantAfterMove returns the grant that member m should get in the destination of `room move`, or the reason why m is skipped.
// Roles that depend on a group or another room are not copied, because the copy would outlive its source.
func grantAfterMove(m bus.MemberInfo) (grant bus.MemberGrant, skipReason string) {
	switch {
	case !m.Kind().MayJoinRooms():
		return grant, "a hook belongs to its room, so create a new hook there"
	case m.Status == bus.Invited:
		return grant, "they are invited, but have not accepted yet"
	case m.ByGroup:
		return grant, "they have access through a single sign-on group"
	case m.Afterwards != "": // Afterwards is the permanent role that follows a temporary one: copy only that
		return bus.MemberGrant{Role: m.Afterwards, Topics: m.Topics}, ""
	case m.Through != "": // the role was approved automatically, for a member of that room
		return grant, fmt.Sprintf("they have access only as a member of room %s", m.Through)
	case m.ByRequest: // a copy would count as an on-call shift
		return grant, "they only have temporary access that they requested"
	}
	return bus.MemberGrant{Role: m.Role, ExpiresAt: m.ExpiresAt, Topics: m.Topics}, ""
}

// roomMove holds the source and destination rooms of `room move`, as they were before the move. Their Members include invited
// and former members.
type roomMove struct {
	from, to bus.RoomDetail
	caller   bus.UserInfo // the user who moves the room; zero with --direct
}

// runRoomMove copies the members of room from to room to, and then announces the move in the old room. The announcement comes
// last, so that everyone who reads it is already in the new room.
func runRoomMove(ctx context.Context, a *cmdutil.App, from, to bus.RoomID) error {
	if from == to {
		return clierr.Usagef("ROOM and NEW are the same room: specify a different room as NEW")
	}

	move, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (roomMove, error) {
		return loadRoomMove(ctx, a, b, from, to)
	})
	if err != nil {
		return err
	}
	if err := move.check(a.Settings.Direct); err != nil {
		return err
	}

	for _, m := range move.from.Members {
		grant, warning := move.memberGrant(m, a.Settings.Direct)
		if warning != "" {
			a.Infof("WARNING: %s", warning)
		}
		if grant.Role == "" {
			continue // nothing to copy
		}
		addToNewRoom := func(ctx context.Context, b cmdutil.Backend, user string) (bus.Change, error) {
			return addMember(ctx, a, b, to, user, grant)
		}
		if err := changeMembers(ctx, a, to, []string{m.NKey}, addToNewRoom); err != nil {
			return err
		}
	}

	for _, setting := range move.uncopiedSettings() {
		a.Infof("room %s has different settings, which were not changed: %s", to, setting)
	}
	a.Infof("room %s stays open until you run: %s", from, bus.Command("unibusctl room archive %s", from))
	return move.announce(ctx, a)
}

// loadRoomMove reads both rooms of a move, and the user who makes it.
func loadRoomMove(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, from, to bus.RoomID) (move roomMove, err error) {
	move.from, err = roomWithAllMembers(ctx, b, from)
	if err != nil {
		return move, err
	}
	move.to, err = roomWithAllMembers(ctx, b, to)
	if err != nil {
		return move, err
	}

	if a.Settings.Direct { // the caller is an operator and has no user record
		return move, nil
	}
	me, err := b.Me(ctx)
	move.caller = me.UserInfo
	return move, err
}

// check rejects the move unless the caller may change the old room's description. That is the last step of a move, and
// would otherwise fail after the members have been told to leave. direct is set for an operator who uses --direct, and
// may change any room.
func (r roomMove) check(direct bool) error {
	callerMembership := cmdutil.FindMember(r.from.Members, r.caller.NKey)
	isOwner := callerMembership.Status == bus.Present && callerMembership.Role == bus.Owner
	if direct || r.caller.Role == bus.Admin || isOwner {
		return nil
	}
	return bus.E(bus.Forbidden, "only an owner of room %s or an admin may move the room, so nothing was changed", r.from.Room).
		WithHint("unibusctl room members %s", r.from.Room)
}

func roomWithAllMembers(ctx context.Context, b cmdutil.Backend, id bus.RoomID) (bus.RoomDetail, error) {
	r, err := b.Room(ctx, id)
	if err != nil {
		return r, err
	}
	r.Members, err = b.Members(ctx, id, true /* include former members */)
	return r, err
}

// memberGrant returns the grant that member m of the old room should get in the new room. The grant is zero if m is
// skipped or already has that access. warning describes any access that is not carried over. direct is set with
// --direct.
func (r roomMove) memberGrant(m bus.MemberInfo, direct bool) (grant bus.MemberGrant, warning string) {
	if m.UserStatus == bus.Revoked || (m.Status != bus.Present && m.Status != bus.Invited) {
		return grant, ""
	}

	var inNewRoom bus.MemberInfo
	if i := slices.IndexFunc(r.to.Members, func(o bus.MemberInfo) bool { return o.SignPub == m.SignPub }); i >= 0 {
		inNewRoom = r.to.Members[i]
	}

	grant, skipReason := grantAfterMove(m)
	if skipReason == "" {
		if coversGrant(inNewRoom, grant) {
			return bus.MemberGrant{}, ""
		}
		skipReason = r.reasonNotToAdd(m, inNewRoom, direct)
	}
	if skipReason != "" {
		return bus.MemberGrant{}, fmt.Sprintf("%s is not taken along to the new room: %s", m.DisplayName(), skipReason)
	}

	// The copy of a permanent role is meant to outlast a temporary or single sign-on membership in the new room.
	grant.Replace = grant.ExpiresAt == nil && (inNewRoom.ExpiresAt != nil || inNewRoom.ByGroup)

	if m.Afterwards != "" { // Afterwards is the permanent role behind a temporary one
		return grant, fmt.Sprintf("%s becomes %s: their temporary role %s is not copied", m.DisplayName(), grant.Role, m.Role)
	}
	return grant, ""
}

// reasonNotToAdd says why member m of the old room can't be added to the new room, or returns "" if they can. inNewRoom is
// their membership there, or zero if they never had one.
func (r roomMove) reasonNotToAdd(m, inNewRoom bus.MemberInfo, direct bool) string {
	status := userStatusOf(m)

	// Only an admin or operator may add a user who isn't active, and never to an encrypted room, because nobody can
	// give such a user the room's key.
	mayAddInactive := !r.to.Encrypted && (direct || r.caller.Role == bus.Admin)
	switch {
	case inNewRoom.Status == bus.Removed || inNewRoom.Status == bus.Declined: // a repeated move must not undo that
		return fmt.Sprintf("they have left room %s, or were removed", r.to.Room)
	case m.Topics != nil && r.to.Encrypted:
		return "they are limited to some topics, which an encrypted room does not allow"
	case m.Topics != nil && inNewRoom.Status != "" && !inNewRoom.Topics.Equal(m.Topics): // the move must not change existing topic limits
		return fmt.Sprintf("they have other topics in room %s, and those limits were kept", r.to.Room)
	case status != string(bus.Active) && !mayAddInactive:
		return "they are " + status
	}
	return ""
}

// coversGrant reports whether m's membership or invitation already gives at least grant's role for at least as long.
func coversGrant(m bus.MemberInfo, grant bus.MemberGrant) bool {
	switch {
	case m.Status != bus.Present && m.Status != bus.Invited:
		return false
	case m.ExpiresAt == nil || (grant.ExpiresAt != nil && !m.ExpiresAt.Before(*grant.ExpiresAt)): // m's current role lasts at least as long as the grant
		return m.Role.Rank() >= grant.Role.Rank()
	}

	// m's current role expires first, so only the permanent role that follows it counts.
	return m.Afterwards.Rank() >= grant.Role.Rank()
}

// uncopiedSettings describes how the new room's settings differ from the old room's, since a move does not copy them.
// Each entry is a clause about the new room, such as "it is not durable". Gaining durability, encryption or restricted
// queue groups isn't reported.
func (r roomMove) uncopiedSettings() (out []string) {
	from := r.from.Settings()
	to := r.to.Settings()

	for _, difference := range to.Compare(from) {
		switch difference.Setting {
		case bus.SettingDescription: // announce copies the description
		case bus.SettingDurable:
			if from.Durable {
				out = append(out, "it is not durable")
			}
		case bus.SettingEncrypted:
			if from.Encrypted {
				out = append(out, "it is not encrypted")
			}
		case bus.SettingRetention:
			if from.Durable && to.Durable {
				changes, _ := accessfile.RetentionChanges(from.Retention, to.Retention)
				out = append(out, changes...)
			}
		case bus.SettingRestrictQueues:
			if from.RestrictQueues {
				out = append(out, "its readers can join any queue group (--restrict-queues)")
			}
		case bus.SettingGrantTo:
			if from.GrantTo != "" {
				out = append(out, fmt.Sprintf("it does not let the members of room %s in (--grant-to)", from.GrantTo))
			}
			if to.GrantTo != "" {
				out = append(out, fmt.Sprintf("it lets the members of room %s in (--grant-to)", to.GrantTo))
			}
		default:
			out = append(out, fmt.Sprintf("its %s differs", difference.Setting))
		}
	}
	return out
}

// announce copies the description to the new room if that has none, and posts a notice in the old room. Last, it
// changes the old room's description to "moved to room NEW: OLD DESCRIPTION", which marks the move as finished.
func (r roomMove) announce(ctx context.Context, a *cmdutil.App) error {
	from := r.from.Room
	to := r.to.Room
	description := r.from.Description
	marker := fmt.Sprintf("moved to room %s", to)
	if description == marker || strings.HasPrefix(description, marker+": ") {
		return nil // an earlier run has finished the move
	}

	setDescription := func(id bus.RoomID, text string) error {
		text = string([]rune(text)[:min(bus.MaxDescription, len([]rune(text)))])
		return a.MakeChange(ctx, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
			return b.PatchRoom(ctx, id, bus.RoomPatch{Description: &text})
		})
	}

	if description != "" && r.to.Description == "" {
		if err := setDescription(to, description); err != nil {
			return err
		}
	}

	if r.from.Status != bus.RoomActive { // an archived room accepts neither a message nor a description
		return nil
	}
	notice := fmt.Sprintf("this room has moved to room %s. If you are not in it yet: %s", to, bus.Command("unibusctl room accept %s", to))
	var err error
	mayPublish := slices.ContainsFunc(r.from.Members, func(m bus.MemberInfo) bool {
		return m.SignPub == r.caller.SignPub && m.Status == bus.Present && m.Role.MayPublish()
	})
	if mayPublish {
		err = WithMessagingSession(a, func(session *messaging.Session) error {
			return session.PublishQuietly(ctx, from, client.OutgoingMessage{Topic: "moved", Data: []byte(notice)})
		})
	} else {
		a.Infof("WARNING: no notice was posted in the old room, because you don't have write access there, so anyone reading room %s is "+
			"not told about the move. Ask a member with write access to run: %s",
			from, bus.Command("unibusctl room pub %s --topic moved %s", from, notice))
	}
	if err != nil {
		return err
	}

	return setDescription(from, strings.TrimSuffix(marker+": "+description, ": "))
}
