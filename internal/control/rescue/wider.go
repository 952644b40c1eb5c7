package rescue

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/doctoruser"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

// WiderAccess describes access that the cluster grants but the snapshot does not. A merging restore leaves it unchanged.
// If the snapshot is newer than the cluster's records, this access was removed but is still in effect in the cluster.
type WiderAccess struct {
	Part string `json:"part"`
	Key  string `json:"key"`
	What string `json:"what"`
	Next string `json:"next" doc:"The command that removes the extra access."`
}

// findWiderAccess returns the access that the cluster (live) grants beyond the snapshot. It examines the records that
// the restore plan p skips because the cluster has a different version. It reports them all, because it can't tell
// which version is newer: a standby cluster's times and revisions date from its last restore.
func findWiderAccess(snap *Snapshot, live recordSet, p *restorePlan) (wider []WiderAccess) {
	users := snap.Users()
	for _, skipped := range p.skipped {
		records := snap.Part(skipped.Part).Records
		i, found := slices.BinarySearchFunc(records, skipped.Key, compareKey)
		liveRecord, exists := live[skipped.Part][skipped.Key]
		if !found || !exists {
			continue
		}

		report := func(fixCommand, format string, args ...any) {
			wider = append(wider, WiderAccess{skipped.Part, skipped.Key, fmt.Sprintf(format, args...), fixCommand})
		}
		switch saved := records[i]; {
		case skipped.Part == PartUsers && skipped.Key == access.SSOKey:
			report("unibusctl access export", "the settings of single sign-on differ from those in the backup")
		case skipped.Part == PartUsers && access.IsInviteKey(skipped.Key):
			reportWiderInvite(saved, liveRecord, report)
		case skipped.Part == PartUsers && access.IsIssuerRecord(skipped.Key):
			reportWiderIssuer(saved, liveRecord, report)
		case skipped.Part == PartUsers:
			reportWiderUser(saved, liveRecord, p.now, report)
		case skipped.Part == PartRooms:
			reportWiderRoom(saved, liveRecord, report)
		case skipped.Part == PartMembers:
			reportWiderMember(saved, liveRecord, users, p.now, report)
		}
	}
	return wider
}

func compareKey(r stream.Record, key string) int { return strings.Compare(r.Key, key) }

// reportFunc reports one WiderAccess. fixCommand is the command that removes the access, and the other arguments
// describe it.
type reportFunc func(fixCommand, format string, args ...any)

// reportWiderUser reports each way in which a user has more access in the cluster than in the snapshot: an outdated
// webhook secret, status, role, key, logins or expiry. Each report has a command that fixes the difference. It ignores
// unreadable records, and users who are revoked or expired in the cluster.
func reportWiderUser(savedRecord, liveRecord stream.Record, now time.Time, report reportFunc) {
	saved, err1 := access.DecodeUser(savedRecord)
	live, err2 := access.DecodeUser(liveRecord)
	if err1 != nil || err2 != nil || live.Status == bus.Revoked || live.ExpiredAt(now) {
		return
	}

	name := live.Handle
	if hook := live.Hook; hook != nil && saved.Hook != nil {
		// A webhook is stored as a user. Its newest secret comes first, so an older one in the cluster has since been
		// replaced.
		if len(hook.Secrets) > 0 && len(saved.Hook.Secrets) > 0 && hook.Secrets[0].MadeAt.Before(saved.Hook.Secrets[0].MadeAt) {
			report(bus.Command("unibusctl hook renew %s %s", hook.Room, hook.Name),
				"hook %s of room %s has a secret here that is replaced in the backup", hook.Name, hook.Room)
		}
	}

	if saved.Status == bus.Suspended && live.Status == bus.Active {
		report(bus.Command("unibusctl user suspend %s", name), "%s is active here, and suspended in the backup", name)
	}
	if !saved.Role.Includes(live.Role) {
		report(bus.Command("unibusctl user set %s --role %s", name, saved.Role), "%s is an %s here, and not in the backup", name, live.Role)
	}
	if saved.KeyDisabled && !live.KeyDisabled {
		report(bus.Command("unibusctl user set %s --no-key", name), "the key of %s works here, and is disabled in the backup", name)
	}
	reportWiderLogins(*saved, *live, now, report)

	savedExpiry := saved.ExpiresAt
	liveExpiry := live.ExpiresAt
	if saved.Account != nil && live.Account != nil { // with single sign-on, each refresh moves ExpiresAt, so compare the expiry that an admin set
		savedExpiry = saved.Account.Until
		liveExpiry = live.Account.Until
	}
	switch {
	// Nothing to report unless the snapshot's expiry is earlier. The test users of `unibusctl doctor` are ignored,
	// because each run extends their expiry.
	case !expiresEarlier(savedExpiry, liveExpiry), doctoruser.Is(*live):
	case savedExpiry.After(now):
		report(bus.Command("unibusctl user set %s --expires %s", name, formatTime(savedExpiry)),
			"%s expires at %s in the backup, and later or never here", name, formatTime(savedExpiry))
	case live.Status == bus.Active:
		report(bus.Command("unibusctl user suspend %s", name), "%s is active here, and expired in the backup", name)
	}
}

// reportWiderRoom reports each way in which a room allows more in the cluster than in the snapshot: looser settings, or
// messages that were purged or deleted only in the snapshot. It ignores unreadable records, a different room with the
// same ID, and a room that is purged in the cluster.
func reportWiderRoom(savedRecord, liveRecord stream.Record, report reportFunc) {
	saved, err1 := access.DecodeRoom(savedRecord)
	live, err2 := access.DecodeRoom(liveRecord)
	if err1 != nil || err2 != nil || isDifferentRoom(*live, *saved) || live.Purged { // a purged room has no data left to expose
		return
	}

	for _, diff := range live.Settings().Compare(saved.Settings()) {
		showCommand := bus.Command("unibusctl room show %s", live.ID)
		switch {
		case !diff.IsWider, live.Status != bus.RoomActive: // not wider, or nobody can use the room
		case diff.Setting == bus.SettingGrantTo:
			report(showCommand, "members of room %s can let themselves into room %s here, and not in the backup", live.GrantTo, live.ID)
		case diff.Setting == bus.SettingRestrictQueues:
			report(bus.Command("unibusctl room set %s --restrict-queues", live.ID),
				"readers of room %s can join any queue group here, and not in the backup", live.ID)
		default:
			report(showCommand, "the setting %s of room %s allows more here than in the backup", diff.Setting, live.ID)
		}
	}

	if saved.Purged {
		report(bus.Command("unibusctl room archive %s --messages purge", live.ID),
			"room %s has its messages and files here, and is purged in the backup", live.ID)
		return
	}

	// Hidden holds the sequences of individually deleted messages. List all of the snapshot's, and drop those that the
	// cluster has deleted too.
	for _, seq := range slices.DeleteFunc(saved.Hidden.Between(1, math.MaxInt64, math.MaxInt), live.Hidden.Has) {
		report(bus.Command("unibusctl room delete-message %s %d", live.ID, seq),
			"message %d of room %s is deleted in the backup, and not here", seq, live.ID)
	}
}

// reportWiderMember reports each way in which a room membership allows more in the cluster than in the snapshot: it
// exists at all, has a higher role, lasts longer or covers more topics. users holds the snapshot's users, and those who
// are revoked there are ignored.
func reportWiderMember(savedRecord, liveRecord stream.Record, users access.State, now time.Time, report reportFunc) {
	savedMember, err1 := access.DecodeMember(savedRecord)
	liveMember, err2 := access.DecodeMember(liveRecord)
	if err1 != nil || err2 != nil {
		return
	}

	// Compare the memberships as they are at now, after any expiry.
	saved := savedMember.At(now)
	live := liveMember.At(now)
	if u, _, _ := users.User(live.User); live.Status != bus.Present || u.Status == bus.Revoked {
		return
	}

	name := users.NameOf(live.User)
	removeCommand := bus.Command("unibusctl room remove %s %s", live.Room, name)
	switch gain := transition.Compare(saved, live); {
	case saved.Status != bus.Present:
		report(removeCommand, "%s is a member of room %s here, and not in the backup", name, live.Room)
	case saved.Role.Rank() < live.Role.Rank():
		fixCommand := bus.Command("unibusctl room add %s %s --role %s", live.Room, name, saved.Role)
		if saved.ExpiresAt != nil || transition.IsByGroup(saved) { // that command would make a temporary or group-given role permanent
			fixCommand = removeCommand
		}
		report(fixCommand, "%s is %s of room %s here, and %s in the backup", name, live.Role, live.Room, saved.Role)
	case saved.Role == live.Role && expiresEarlier(saved.ExpiresAt, live.ExpiresAt):
		report(removeCommand, "%s is %s of room %s until %s in the backup, and longer here", name, live.Role, live.Room, formatTime(saved.ExpiresAt))
	// The role isn't higher now, but the cluster's membership will outlast the snapshot's in some other way.
	case gain.PermanentRole, gain.TemporaryRole, gain.LeavesGroup:
		report(removeCommand, "%s keeps a role in room %s here that ends earlier in the backup, or with a group or another room", name, live.Room)
	}

	if saved.Status == bus.Present && !saved.Topics.Includes(live.Topics) {
		report(bus.Command("unibusctl room add %s %s --subscribe PATTERN --publish PATTERN", live.Room, name),
			"%s has more topics of room %s here than in the backup (%s)", name, live.Room, saved.Topics)
	}
}

// expiresEarlier reports whether expiry a is before expiry b. A nil expiry means never.
func expiresEarlier(a, b *time.Time) bool { return a != nil && (b == nil || a.Before(*b)) }

func formatTime(t *time.Time) string { return t.UTC().Format(time.RFC3339) }
