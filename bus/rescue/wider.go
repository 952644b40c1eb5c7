package rescue

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/probes"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// WiderAccess describes access that the cluster grants but the snapshot does not. A merging restore leaves it unchanged.
// If the snapshot is newer than the cluster's records, this access was removed but is still in effect in the cluster.
type WiderAccess struct {
	Part string `json:"part"`
	Key  string `json:"key"`
	What string `json:"what"`
	Next string `json:"next"` // the command that ends it
}

// findWiderAccess returns the access that the cluster grants beyond the snapshot, among the records that both have. It
// cannot tell which side is newer, because a standby cluster's times and revisions date from its last restore.
func findWiderAccess(snap *Snapshot, live recordSet, p *restorePlan) (out []WiderAccess) {
	users := snap.Users()
	for _, s := range p.skipped {
		records := snap.Part(s.Part).Records
		i, found := slices.BinarySearchFunc(records, s.Key, compareKey)
		live, exists := live[s.Part][s.Key]
		if !found || !exists {
			continue
		}
		add := func(next, format string, args ...any) {
			out = append(out, WiderAccess{s.Part, s.Key, fmt.Sprintf(format, args...), next})
		}
		switch saved := records[i]; {
		case s.Part == PartUsers && s.Key == access.SSOKey:
			add("unibusctl access export", "the settings of single sign-on differ from those in the backup")
		case s.Part == PartUsers && access.IsInviteKey(s.Key):
			reportWiderInvite(saved, live, add)
		case s.Part == PartUsers && access.IsIssuerRecord(s.Key):
			reportWiderIssuer(saved, live, add)
		case s.Part == PartUsers:
			reportWiderUser(saved, live, p.now, add)
		case s.Part == PartRooms:
			reportWiderRoom(saved, live, add)
		case s.Part == PartMembers:
			reportWiderMember(saved, live, users, p.now, add)
		}
	}
	return out
}

func compareKey(r stream.Record, key string) int { return strings.Compare(r.Key, key) }

// reportFunc reports one WiderAccess, with the command that removes it.
type reportFunc func(next, format string, args ...any)

func reportWiderUser(savedRecord, liveRecord stream.Record, now time.Time, add reportFunc) {
	saved, err1 := access.DecodeUser(savedRecord)
	live, err2 := access.DecodeUser(liveRecord)
	if err1 != nil || err2 != nil || live.Status == bus.Revoked || live.ExpiredAt(now) {
		return
	}
	name := live.Handle
	if hook := live.Hook; hook != nil && saved.Hook != nil {
		if len(hook.Secrets) > 0 && len(saved.Hook.Secrets) > 0 && hook.Secrets[0].MadeAt.Before(saved.Hook.Secrets[0].MadeAt) {
			add(bus.Command("unibusctl hook renew %s %s", hook.Room, hook.Name),
				"hook %s of room %s has a secret here that is replaced in the backup", hook.Name, hook.Room)
		}
	}
	if saved.Status == bus.Suspended && live.Status == bus.Active {
		add(bus.Command("unibusctl user suspend %s", name), "%s is active here, and suspended in the backup", name)
	}
	if !saved.Role.Includes(live.Role) {
		add(bus.Command("unibusctl user set %s --role %s", name, saved.Role), "%s is an %s here, and not in the backup", name, live.Role)
	}
	if saved.KeyDisabled && !live.KeyDisabled {
		add(bus.Command("unibusctl user set %s --no-key", name), "the key of %s works here, and is disabled in the backup", name)
	}
	reportWiderLogins(*saved, *live, now, add)
	savedEnd := saved.ExpiresAt
	liveEnd := live.ExpiresAt
	if saved.Account != nil && live.Account != nil { // each refresh moves ExpiresAt
		savedEnd = saved.Account.Until
		liveEnd = live.Account.Until
	}
	switch {
	case !endsEarlier(savedEnd, liveEnd), probes.IsProbe(*live):
	case savedEnd.After(now):
		add(bus.Command("unibusctl user set %s --expires %s", name, formatTime(savedEnd)),
			"%s expires at %s in the backup, and later or never here", name, formatTime(savedEnd))
	case live.Status == bus.Active:
		add(bus.Command("unibusctl user suspend %s", name), "%s is active here, and expired in the backup", name)
	}
}

func reportWiderRoom(savedRecord, liveRecord stream.Record, add reportFunc) {
	saved, err1 := access.DecodeRoom(savedRecord)
	live, err2 := access.DecodeRoom(liveRecord)
	if err1 != nil || err2 != nil || isDifferentRoom(*live, *saved) || live.Purged {
		return
	}
	for _, d := range live.Settings().Compare(saved.Settings()) {
		show := bus.Command("unibusctl room show %s", live.ID)
		switch {
		case !d.IsWider, live.Status != bus.RoomActive:
		case d.Setting == bus.SettingGrantTo:
			add(show, "members of room %s can let themselves into room %s here, and not in the backup", live.GrantTo, live.ID)
		case d.Setting == bus.SettingRestrictQueues:
			add(bus.Command("unibusctl room set %s --restrict-queues", live.ID),
				"readers of room %s can join any queue group here, and not in the backup", live.ID)
		default:
			add(show, "the setting %s of room %s allows more here than in the backup", d.Setting, live.ID)
		}
	}
	if saved.Purged {
		add(bus.Command("unibusctl room archive %s --messages purge", live.ID),
			"room %s has its messages and files here, and is purged in the backup", live.ID)
		return
	}
	for _, seq := range slices.DeleteFunc(saved.Hidden.Between(1, math.MaxInt64, math.MaxInt), live.Hidden.Has) {
		add(bus.Command("unibusctl room delete-message %s %d", live.ID, seq),
			"message %d of room %s is deleted in the backup, and not here", seq, live.ID)
	}
}

func reportWiderMember(savedRecord, liveRecord stream.Record, users access.State, now time.Time, add reportFunc) {
	decoded, err1 := access.DecodeMember(savedRecord)
	stored, err2 := access.DecodeMember(liveRecord)
	if err1 != nil || err2 != nil {
		return
	}
	saved := decoded.At(now)
	live := stored.At(now)
	if u, _, _ := users.User(live.User); live.Status != bus.Present || u.Status == bus.Revoked {
		return
	}
	name := users.NameOf(live.User)
	remove := bus.Command("unibusctl room remove %s %s", live.Room, name)
	switch gain := transition.Compare(saved, live); {
	case saved.Status != bus.Present:
		add(remove, "%s is a member of room %s here, and not in the backup", name, live.Room)
	case saved.Role.Rank() < live.Role.Rank():
		next := bus.Command("unibusctl room add %s %s --role %s", live.Room, name, saved.Role)
		if saved.ExpiresAt != nil || transition.IsByGroup(saved) { // that command would make the lower role permanent
			next = remove
		}
		add(next, "%s is %s of room %s here, and %s in the backup", name, live.Role, live.Room, saved.Role)
	case saved.Role == live.Role && endsEarlier(saved.ExpiresAt, live.ExpiresAt):
		add(remove, "%s is %s of room %s until %s in the backup, and longer here", name, live.Role, live.Room, formatTime(saved.ExpiresAt))
	case gain.PermanentRole, gain.TemporaryRole, gain.LeavesGroup:
		add(remove, "%s keeps a role in room %s here that ends earlier in the backup, or with a group or another room", name, live.Room)
	}
	if saved.Status == bus.Present && !saved.Topics.Includes(live.Topics) {
		add(bus.Command("unibusctl room add %s %s --subscribe PATTERN --publish PATTERN", live.Room, name),
			"%s has more topics of room %s here than in the backup (%s)", name, live.Room, saved.Topics)
	}
}

// endsEarlier reports whether expiry a is before expiry b. A nil expiry means never.
func endsEarlier(a, b *time.Time) bool { return a != nil && (b == nil || a.Before(*b)) }

func formatTime(t *time.Time) string { return t.UTC().Format(time.RFC3339) }
