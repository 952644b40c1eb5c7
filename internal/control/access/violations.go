package access

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file finds grants from earlier releases that break two newer rules: nobody can grant more access than they
// have (delegation), and an invitation or token works only while its creator could still issue it (continuity).
//
// Such grants stay in force until an operator removes them. The records don't show for certain which permissions
// the grantor had at the time, and removing a legitimate grant would lock users out.

// Violation describes a grant from an earlier release that outlasts its grantor's permissions, and that an operator
// should review.
type Violation struct {
	Found string // a one-line description
	End   string // the command that removes the grant
}

// Violations returns the grants that outlast the permissions of the user who made them, which earlier releases allowed.
// Room grants come first, sorted by room and then by user key. The users whose own access lasts too long follow, sorted
// by username.
//
// changes are the successful user.set and room.set entries from the audit log, oldest first. Without them, Violations
// has to guess who set a user's expiry or a room's GrantTo, and when.
func Violations(s State, changes []bus.AuditEntry) []Violation {
	f := &violationFinder{
		State:       s,
		userChanges: map[bus.UserKey][]bus.AuditEntry{},
		roomEditors: map[bus.RoomID][]string{},
	}

	// Index the audit entries. An entry without a user key is a change to a room.
	for _, entry := range changes {
		if key, err := bus.ParseUserKey(entry.User); err == nil {
			firstKey := s.Person(key).First // stays the same across key rotations
			f.userChanges[firstKey] = append(f.userChanges[firstKey], entry)
		} else if !slices.Contains(f.roomEditors[entry.Room], entry.Actor) {
			f.roomEditors[entry.Room] = append(f.roomEditors[entry.Room], entry.Actor)
		}
	}

	for _, room := range s.Rooms() {
		if room.Status != bus.RoomActive {
			continue
		}
		isGrantToSuspect := f.checkGrantTo(room.Room)
		for _, m := range s.Members(room.ID) {
			f.checkMembership(room.Room, m.Membership, isGrantToSuspect)
		}
	}

	for _, u := range s.Users() {
		expired := FixedExpiry(u.User) != nil && u.ExpiredAt(s.Now) // an expiry set by an admin, not by single sign-on
		switch {
		case u.Status == bus.Revoked || u.Becomes != "" || expired:
			// This key has no access. Becomes is set on a new key until its rotation completes.
		case u.Kind().IsHook():
			f.checkReadToken(u.User)
		default:
			f.checkUser(u.User)
		}
	}
	return f.violations
}

type violationFinder struct {
	State
	userChanges map[bus.UserKey][]bus.AuditEntry // by the person's first key
	roomEditors map[bus.RoomID][]string          // everyone who has changed the room's settings
	violations  []Violation
}

func (f *violationFinder) report(fixCommand, format string, args ...any) {
	f.violations = append(f.violations, Violation{fmt.Sprintf(format, args...), fixCommand})
}

// lookupPerson returns the Person for actor, the author of a record as stored in fields such as AddedBy. ok is false
// if actor is an operator or a service rather than a user key.
func (f *violationFinder) lookupPerson(actor string) (p Person, ok bool) {
	k, err := bus.ParseUserKey(actor)
	if err != nil {
		return p, false
	}
	return f.Person(k), true
}

// lastChange returns the newest audit entry about p whose Detail contains one of words, or the zero entry.
func (f *violationFinder) lastChange(p Person, words ...string) (last bus.AuditEntry) {
	for _, e := range f.userChanges[p.First] {
		if slices.ContainsFunc(words, func(word string) bool { return strings.Contains(e.Detail, word) }) {
			last = e
		}
	}
	return last
}

// expiryAt returns the admin-set expiry that p had at time at. It returns nil if p has none, or if it was set after
// that time.
func (f *violationFinder) expiryAt(p Person, at time.Time) *time.Time {
	if f.lastChange(p, "expiry").At.After(at) {
		return nil
	}
	return FixedExpiry(p.User)
}

func (f *violationFinder) maySetGrantTo(p Person, id bus.RoomID) bool {
	return p.ActiveAt(f.Now) && MayDelegate(f.State, p.Key.NKey(), Delegation{Room: id, Control: true}) == nil
}

// checkGrantTo checks a room's GrantTo setting, which names a trusted room whose members have their access requests
// approved automatically. It records a Violation for either of two problems:
//
//   - The setting has stopped working, because its author lost their permissions.
//   - An old release stored it without an author, and somebody who may have made it couldn't make it today.
//
// It returns true only for the second problem. That setting still works, so the memberships that it approved are
// suspect too.
func (f *violationFinder) checkGrantTo(room bus.Room) (isSuspect bool) {
	unsetCommand := bus.Command("unibusctl room set %s --grant-to ''", room.ID)

	// The first problem.
	if _, _, reason := GrantTo(f.State, room); reason != "" {
		f.report(unsetCommand, "room %s no longer lets the members of %s in: %s. Set --grant-to again if you want it",
			room.ID, room.GrantTo, reason)
	}

	// The second problem can't arise with newer releases, which record the author in GrantToBy and enforce the rules.
	if room.GrantTo == "" || room.GrantToBy != "" {
		return false
	}

	// The author could be anyone who has edited the room, according to the audit log. If the log shows nobody, fall
	// back on one person who is connected with both rooms: the trusted room's creator, provided that they also have a
	// membership here.
	possibleAuthors := f.roomEditors[room.ID]
	trustedRoom, _, _ := f.Room(room.GrantTo)
	if _, _, hasMembership := f.Membership(room.ID, f.Person(trustedRoom.Creator).Key); len(possibleAuthors) == 0 && hasMembership {
		possibleAuthors = []string{trustedRoom.Creator.NKey()}
	}

	for _, actor := range possibleAuthors {
		if p, ok := f.lookupPerson(actor); ok && !f.maySetGrantTo(p, room.ID) {
			f.report(unsetCommand, "room %s lets the members of %s in, and %s, who may have set that, is no permanent owner",
				room.ID, room.GrantTo, p.Handle)
			return true
		}
	}
	return false
}

// originalGrant returns the version of membership m whose AddedBy says who really added the user to the room.
//
// Rotating a user's key copies their memberships to the new key. Earlier releases set AddedBy in each copy to
// whoever performed the rotation, who is also recorded as the new key's CreatedBy.
func (f *violationFinder) originalGrant(m record.Membership) record.Membership {
	history := f.membershipHistory(m) // newest first
	for _, copied := range history[:len(history)-1] {
		// If the two fields differ, the rotation didn't overwrite AddedBy.
		if user, _, _ := f.User(copied.User); copied.AddedBy != user.CreatedBy {
			return copied
		}
	}
	return history[len(history)-1] // the oldest version isn't a copy
}

// checkMembership looks for access that earlier releases granted, but that today's rules would reject. It records at
// most one Violation for the membership m, if:
//
//  1. It was approved automatically through a suspect GrantTo setting (isGrantToSuspect).
//  2. It comes from an invitation that should have lapsed.
//  3. A single sign-on user gave it to themselves permanently.
//  4. It outlasts the access of the user who granted it (the grantor).
//  5. It is a permanent ownership, granted by somebody who was an owner only through a single sign-on group.
func (f *violationFinder) checkMembership(room bus.Room, m record.Membership, isGrantToSuspect bool) {
	if m.Status != bus.Present && m.Status != bus.Invited {
		return
	}
	member := f.Person(m.User)

	// A key rotation copies memberships, and may have overwritten who added the member. original is the version that
	// names the real grantor.
	original := f.originalGrant(m)
	if member.Key != m.User || member.Status == bus.Revoked { // m belongs to a replaced or revoked key
		return
	}
	removeCommand := bus.Command("unibusctl room remove %s %s", room.ID, member.Handle)

	// Rule 1. Through marks an automatic approval. Besides the caller's verdict, the setting is suspect if it has no
	// recorded author and this member has edited the room, and so may have made it.
	if m.Through != "" && m.ExpiresAt != nil {
		memberEditedRoom := slices.ContainsFunc(f.roomEditors[room.ID], func(actor string) bool {
			editor, _ := f.lookupPerson(actor)
			return editor.HasKey(m.User)
		})
		if isGrantToSuspect || (memberEditedRoom && room.GrantToBy == "") {
			f.report(removeCommand, "%s is %s of room %s until %s, through a grant_to that no permanent owner may have set",
				member.Handle, m.Role, room.ID, formatRFC3339(m.ExpiresAt))
		}
		return
	}

	// Skip grants made by an operator or a service, and the room creator's own membership.
	grantor, ok := f.lookupPerson(original.AddedBy)
	if !ok || member.HasKey(room.Creator) {
		return
	}

	// Work out when the user was invited, and when their access to the room ends. AddedAt is when they joined. If Adds,
	// the log of additions by non-admins, has entries, the last one has the time of the invitation.
	invitedAt := original.AddedAt
	memberExpiry := FixedExpiry(member.User)
	if n := len(original.Adds); n > 0 {
		invitedAt = original.Adds[n-1].At
	}
	if m.PermanentRole() == "" {
		memberExpiry = earlierExpiry(memberExpiry, m.ExpiresAt)
	}
	grantorMembership, _, _ := f.Membership(room.ID, grantor.Key)
	lastExpiryChange := f.lastChange(member, "expiry") // from the audit log

	grantorExpiry := f.expiryAt(grantor, original.AddedAt)

	othersChangedExpiry := lastExpiryChange.At.After(original.AddedAt) && lastExpiryChange.Actor != original.AddedBy
	grantorOwnedByGroup := grantorMembership.AddedBy == bus.SSOActor && grantorMembership.Role == bus.Owner &&
		!grantorMembership.AddedAt.After(original.AddedAt) // already at the time of the grant

	switch {
	// Rule 2. The grantor's access was interrupted after they sent the invitation, which should have ended it.
	case f.wasRevivedByKeyRotation(original.AddedBy, invitedAt, original.AddedAt /* usedAt */, m.Status == bus.Invited /* stillUsable */):
		f.report(removeCommand, "%s is %s in room %s by an invitation that had ended, and that a new key of %s brought back",
			member.Handle, m.Status, room.ID, grantor.Handle)

	case m.Status == bus.Invited:
		// The other rules are already enforced whenever a pending invitation is read.

	// Rule 3. The member added themselves, and so keeps the room even after leaving the group that gives access to it.
	case grantor.First == member.First: // First is a person's first key, which identifies them across rotations
		if m.PermanentRole() != "" && member.Kind().UsesSSO() && member.Role != bus.Admin && f.isGrantedByGroup(room.ID) {
			f.report(removeCommand, "%s has made themselves a permanent %s of room %s, which single sign-on groups open",
				member.Handle, m.PermanentRole(), room.ID)
		}

	// Rule 4. The grantor isn't to blame if somebody else changed the member's expiry after the grant.
	case expiresAfter(memberExpiry, grantorExpiry) && !othersChangedExpiry:
		f.report(removeCommand, "%s is %s of room %s beyond %s, the end of the access of %s, who added them",
			member.Handle, m.Role, room.ID, formatRFC3339(grantorExpiry), grantor.Handle)

	// Rule 5.
	case m.PermanentRole() == bus.Owner && grantorOwnedByGroup && grantor.Role != bus.Admin:
		f.report(removeCommand, "%s is a permanent owner of room %s, added by %s, who was owner only through a single sign-on group",
			member.Handle, room.ID, grantor.Handle)
	}
}

// isGrantedByGroup reports whether any single sign-on group gives access to the room.
func (f *violationFinder) isGrantedByGroup(id bus.RoomID) bool {
	sso, _ := SSO(f.State)
	return slices.ContainsFunc(sso.Groups, func(g bus.SSOGroup) bool {
		return slices.ContainsFunc(g.Rooms, func(room bus.InvitedRoom) bool { return room.Room == id })
	})
}

// wasRevivedByKeyRotation reports whether a bug in earlier releases made an invitation or token valid again. Such a
// grant must lapse for good when its creator's access is interrupted, for example by a suspension. The interruption is
// noted in the creator's record (InterruptedAt), but those releases didn't copy the note when the creator got a new
// key.
//
// creator made the grant at grantedAt. If it is stillUsable, any lost interruption since then counts. Otherwise the
// grant was used up at usedAt, and only an interruption before that counts.
func (f *violationFinder) wasRevivedByKeyRotation(creator string, grantedAt, usedAt time.Time, stillUsable bool) bool {
	key, err := bus.ParseUserKey(creator)
	if err != nil { // an operator or a service
		return false
	}

	// Compare each of the creator's keys with the next.
	chain := f.keyChain(key) // one user record per key, oldest first
	for i, oldKey := range chain[:len(chain)-1] {
		interruptionWasLost := oldKey.InterruptedAt != nil && oldKey.InterruptedAt.After(grantedAt) && chain[i+1].InterruptedAt == nil
		if interruptionWasLost && (stillUsable || usedAt.After(*oldKey.InterruptedAt)) {
			return true
		}
	}
	return false
}

// checkReadToken records a Violation if hookUser is a read token that worked when it shouldn't have. (Webhooks and read
// tokens are stored as users.)
//
// A read token must stop for good when the access of its holder, the user who was shown the secret, is interrupted.
// Earlier releases lost track of the interruption when the holder got a new key. The token then worked again, until the
// cluster was upgraded.
func (f *violationFinder) checkReadToken(hookUser record.User) {
	for _, secret := range hookUser.Hook.ValidSecrets(f.Now) {
		// Webhooks (Reads is false) don't depend on their holder, so they never match. holder is needed only for the
		// message.
		if holder, _ := f.lookupPerson(secret.SeenBy); hookUser.Hook.Reads &&
			f.wasRevivedByKeyRotation(secret.SeenBy, secret.MadeAt, f.Now, true /* still usable */) {
			f.report(bus.Command("unibusctl hook revoke %s %s", hookUser.Hook.Room, hookUser.Hook.Name),
				"the read token %s of room %s had ended, and a new key of %s brought it back until the upgrade",
				hookUser.Hook.Name, hookUser.Hook.Room, holder.Handle)
			return
		}
	}
}

// checkUser records a Violation if u's access outlasts that of the user who last granted it. That is whoever most recently
// registered u, rotated their key, made them an admin, or set their expiry.
func (f *violationFinder) checkUser(u record.User) {
	person := f.Person(u.Key)

	// Find the most recent grant, starting with the user's registration.
	firstRecord, _, _ := f.User(person.First)
	actor := firstRecord.CreatedBy
	grantedAt := firstRecord.CreatedAt
	action := "let them in"
	rotation := f.LastRotationByOther(u.Key)
	if rotation != nil {
		actor = rotation.By
		grantedAt = rotation.At
		action = "gave them their key"
	}

	// Audit entries that mention an expiry or the admin role count as grants too.
	if entry := f.lastChange(person, "expiry", "role admin"); entry.At.After(grantedAt) {
		actor = entry.Actor
		grantedAt = entry.At
		action = "changed their access"
		rotation = nil
	}

	grantor, ok := f.lookupPerson(actor)
	grantorExpiry := f.expiryAt(grantor, grantedAt)
	hasExpiryOnGrant := u.Kind().HasHome() && rotation == nil // and no earlier release could create such a user
	if !ok || hasExpiryOnGrant || !expiresAfter(FixedExpiry(u), grantorExpiry) {
		return
	}

	// Suggest revoking the user if the grantor issued their key, or if the grantor's access has already expired.
	fixCommand := bus.Command("unibusctl user set %s --expires %s", u.Handle, formatRFC3339(grantorExpiry))
	if rotation != nil || !grantorExpiry.After(f.Now) {
		fixCommand = bus.Command("unibusctl user revoke %s", u.Handle)
	}
	f.report(fixCommand, "%s is %s beyond %s, the end of the access of %s, who %s",
		u.Handle, u.Role, formatRFC3339(grantorExpiry), grantor.Handle, action)
}
