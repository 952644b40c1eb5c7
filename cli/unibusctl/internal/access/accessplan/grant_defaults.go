package accessplan

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file completes the entries that don't say which inbox their presets use, or whether a subscribe-only user may
// join queue groups. A new entry gets the safe default, and an existing one keeps what it has. The rest of the planner
// sees only complete entries.

// entryCompleter completes the grants of a file, and remembers who keeps access that the file doesn't name.
type entryCompleter struct {
	keepsSharedInbox, keepsQueueGroups []string
}

// withGrantDefaults returns a copy of f in which every grant is complete, and notes about the access that it has kept.
func withGrantDefaults(f accessfile.File, s State) (_ accessfile.File, notes []string) {
	var c entryCompleter
	heldByUser := s.heldRightsByUser()
	heldByHolder := s.permissionsByHolder()

	f.Accounts = maps.Clone(f.Accounts)
	for name, account := range f.Accounts {
		account.Users = maps.Clone(account.Users)
		for username, entry := range account.Users {
			if _, hasExpired, _ := entry.At(username, s.Now); !hasExpired { // planGrant reports the entry's mistakes
				account.Users[username] = c.completeUser(entry, fmt.Sprintf("%s in %s", username, name), heldByUser[grantKey{name, username}])
			}
		}

		account.Groups = maps.Clone(account.Groups)
		for group, entry := range account.Groups {
			account.Groups[group] = c.complete(entry, fmt.Sprintf("group %s in %s", group, name), heldByHolder[grantHolder{name, "group", group}])
		}
		f.Accounts[name] = account
	}

	existingInvites := s.reusableInvites()
	f.Invites = slices.Clone(f.Invites)
	for i, invite := range f.Invites {
		f.Invites[i].Accounts = maps.Clone(invite.Accounts)
		for name, entry := range invite.Accounts {
			held := heldByInvites(existingInvites, invite.Handles, name, entry)
			f.Invites[i].Accounts[name] = c.complete(entry, fmt.Sprintf("the invite for %s in %s", invite.Handles, name), held...)
		}
	}
	return f, append(c.notes(), noteOpenQueues(f, s)...)
}

// noteOpenQueues returns a note about the existing rooms whose readers can join any queue group, if f doesn't say so.
func noteOpenQueues(f accessfile.File, s State) (notes []string) {
	var rooms []string
	for _, room := range s.Rooms {
		if entry, isInFile := f.Rooms[room.Room]; isInFile && entry.RestrictQueues == nil && !room.RestrictQueues && room.Status == bus.RoomActive {
			rooms = append(rooms, string(room.Room))
		}
	}
	if len(rooms) == 0 {
		return nil
	}
	return []string{"the readers of these rooms can still join any queue group, although the file doesn't name that: " + FormatNameList(rooms) +
		". To name it, add restrict_queues: false. To end it, add restrict_queues: true"}
}

// heldRightsByUser returns what each user has in each account, from their grant or else from their open invite.
func (s State) heldRightsByUser() map[grantKey][]bus.AccountRights {
	held := map[grantKey][]bus.AccountRights{}
	for _, invite := range s.Invites {
		for _, granted := range invite.Accounts {
			if invite.Handle != "" && invite.Status == bus.InviteOpen {
				held[grantKey{granted.Account, invite.Handle}] = []bus.AccountRights{granted.AccountRights}
			}
		}
	}

	for _, g := range slices.Concat(s.EndedGrants, s.Grants) {
		held[grantKey{g.Account, g.Handle}] = g.HeldRights()
	}
	return held
}

// heldByInvites returns what the reusable invites for the username pattern handles give in an account. Entries have no
// names, so an invite that gives exactly what entry says comes first. It may have been withdrawn, and be renewed.
func heldByInvites(invites []bus.InviteInfo, handles string, account bus.AppAccount, entry accessfile.Grant) (held []bus.AccountRights) {
	stated, _ := entry.Permissions() // parseInvites reports the error
	for _, invite := range invites {
		for _, granted := range invite.Accounts {
			switch {
			case invite.Reusable.Handles != handles || granted.Account != account:
			case granted.Equal(stated):
				held = slices.Insert(held, 0, granted.AccountRights)
			case invite.Status == bus.InviteOpen:
				held = append(held, granted.AccountRights)
			}
		}
	}
	return held
}

// completeUser completes a user's entry and its `then` grant. Each is compared first with its counterpart in held.
func (c *entryCompleter) completeUser(entry accessfile.Grant, holder string, held []bus.AccountRights) accessfile.Grant {
	entry = c.complete(entry, holder, held...)
	if entry.Then != nil {
		laterFirst := slices.Concat(held[min(1, len(held)):], held)
		later := c.complete(entry.Then.Grant(), holder, laterFirst...)
		entry.Then = new(*entry.Then)
		entry.Then.Subscribe = later.Subscribe
		entry.Then.PrivateInbox = later.PrivateInbox
	}
	return entry
}

// complete returns entry with its inbox or its queue groups stated. holder names it in a note.
func (c *entryCompleter) complete(entry accessfile.Grant, holder string, held ...bus.AccountRights) accessfile.Grant {
	stated, err := entry.Permissions()
	if err != nil || !stated.NeedsDefaults() { // the step that plans the entry reports the error
		return entry
	}

	switch completed := stated.WithDefaults(held...); {
	case completed.IsSubscribeOnlyWithQueueGroups():
		c.keepsQueueGroups = append(c.keepsQueueGroups, holder)
		entry.Subscribe = &accessfile.Patterns{Allow: []string{bus.AnyQueueGroup}}
	case completed.IsSubscribeOnly():
		entry.Subscribe = &accessfile.Patterns{Deny: []string{bus.AnyQueueGroup}}
	case completed.UsesDefaultInbox():
		c.keepsSharedInbox = append(c.keepsSharedInbox, holder)
		entry.Subscribe = new(accessfile.Patterns(completed.WithSharedAccessNamed().Subscribe))
	default:
		entry.PrivateInbox = true
	}
	return entry
}

func (c *entryCompleter) notes() (notes []string) {
	list := func(holders []string) string {
		return FormatNameList(slices.Compact(slices.Sorted(slices.Values(holders))))
	}
	if len(c.keepsSharedInbox) > 0 {
		notes = append(notes, fmt.Sprintf("these grants keep the shared inbox, where they can read all clients' replies, although the file "+
			`doesn't name it: %s. To name it, add "%s" to subscribe.allow. To end it, set the clients' inbox prefix, and add private_inbox: true`,
			list(c.keepsSharedInbox), bus.SharedInbox))
	}
	if len(c.keepsQueueGroups) > 0 {
		notes = append(notes, fmt.Sprintf("these subscribe-only grants can still join queue groups, although the file doesn't name that: %s. "+
			`To name it, add subscribe: {allow: ["%[2]s"]}. To end it, add subscribe: {deny: ["%[2]s"]}`,
			list(c.keepsQueueGroups), bus.AnyQueueGroup))
	}
	return notes
}
