package accessplan

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/natsperm"
)

// reusableInvites returns the reusable invites that can still grant access, oldest first, including those whose token
// would have to be renewed. Their rooms and accounts are sorted. It removes archived rooms from each invite, because an
// access file may not list such a room.
func (s State) reusableInvites() (invites []bus.InviteInfo) {
	isArchived := func(granted bus.InvitedRoom) bool {
		return slices.ContainsFunc(s.Rooms, func(r bus.RoomDetail) bool { return r.Room == granted.Room && r.Status != bus.RoomActive })
	}

	for _, invite := range s.Invites {
		if hasEnded := invite.Until != nil && !invite.Until.After(s.Now); invite.Reusable == nil || hasEnded { // Until is when the hosts' access ends
			continue
		}

		hadRooms := len(invite.Rooms) > 0
		invite.Rooms = slices.DeleteFunc(slices.Clone(invite.Rooms), isArchived)
		if hadRooms && len(invite.Rooms)+len(invite.Accounts) == 0 {
			continue // nothing is left to grant
		}

		slices.SortFunc(invite.Rooms, func(a, b bus.InvitedRoom) int { return cmp.Compare(a.Room, b.Room) })
		invite.Accounts = accessfile.SortedAccounts(invite.Accounts)
		invites = append(invites, invite)
	}

	slices.SortStableFunc(invites, func(a, b bus.InviteInfo) int { return a.CreatedAt.Compare(b.CreatedAt) })
	return invites
}

// grantsSameAccess reports whether an existing reusable invite gives the hosts that join with it the same access as the
// requested invite (want) would. The number of uses may differ. Both must have their rooms and accounts sorted.
func grantsSameAccess(existing bus.InviteInfo, want bus.NewInvite) bool {
	// Copy MaxUses from the existing invite, so that comparing the structs ignores that field.
	reuse := *want.Reusable
	reuse.MaxUses = existing.Reusable.MaxUses

	// Two sets of permissions are equal if each includes the other.
	isSameRoom := func(a, b bus.InvitedRoom) bool {
		return a.Room == b.Room && a.Role == b.Role && a.Topics.Includes(b.Topics) && b.Topics.Includes(a.Topics)
	}
	isSameAccount := func(a, b bus.AccountAccess) bool {
		return a.Account == b.Account && natsperm.Includes(a.AccountRights, b.AccountRights) && natsperm.Includes(b.AccountRights, a.AccountRights)
	}

	// Access is the duration of a host's access after it joins, and Until is a fixed end time.
	hasSameExpiry := existing.Access == int64(want.Access/time.Second) &&
		!accessfile.ExpiresBefore(existing.Until, want.Until) && !accessfile.ExpiresBefore(want.Until, existing.Until)
	return *existing.Reusable == reuse && hasSameExpiry && existing.DefaultAccount == want.DefaultAccount &&
		slices.EqualFunc(existing.Rooms, want.Rooms, isSameRoom) && slices.EqualFunc(existing.Accounts, want.Accounts, isSameAccount)
}

// exportInvites returns the entries of the reusable invites that are not withdrawn. Their order depends on nothing but their
// content, so that the exports of two clusters can be compared.
func (s State) exportInvites() (entries []accessfile.Invite) {
	for _, i := range s.reusableInvites() {
		if i.Status == bus.InviteOpen {
			entries = append(entries, exportInvite(i))
		}
	}

	asYAML := func(e accessfile.Invite) string {
		b, _ := accessfile.File{Invites: []accessfile.Invite{e}}.Bytes() // the export as a whole reports an error
		return string(b)
	}
	slices.SortFunc(entries, func(a, b accessfile.Invite) int {
		if a.Handles != b.Handles {
			return strings.Compare(a.Handles, b.Handles)
		}
		return strings.Compare(asYAML(a), asYAML(b))
	})
	return entries
}

// exportInvite returns the access file entry for a reusable invite.
func exportInvite(invite bus.InviteInfo) accessfile.Invite {
	optionalDuration := func(seconds int64) string {
		if seconds == 0 {
			return ""
		}
		return accessfile.FormatSeconds(seconds)
	}

	entry := accessfile.Invite{
		Handles: invite.Reusable.Handles, Uses: invite.Reusable.MaxUses, DefaultAccount: invite.DefaultAccount,
		ReclaimAfter: optionalDuration(invite.Reusable.ReclaimAfter), ExpireAbsent: optionalDuration(invite.Reusable.ExpireAbsent),
		Expires: accessfile.FormatOptionalTime(invite.Until), ExpiresAfter: optionalDuration(invite.Access),
		Rooms: map[bus.RoomID]accessfile.Member{}, Accounts: map[bus.AppAccount]accessfile.Grant{},
	}

	for _, r := range invite.Rooms {
		entry.Rooms[r.Room] = accessfile.Member(accessfile.Membership{Role: r.Role, Topics: r.Topics}.String())
	}
	for _, a := range invite.Accounts {
		entry.Accounts[a.Account] = accessfile.GrantOf(a.AccountRights, "")
	}
	return entry
}
