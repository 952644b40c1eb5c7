package access

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file finds grants from earlier releases that break the delegation and continuity rules. They stay in force,
// because the records do not show for certain which rights the grantor had, and removing a legitimate grant locks users
// out. So an operator decides.

// Violation describes a grant from an earlier release that outlasts its grantor's rights, and that an operator should review.
type Violation struct {
	Found string // a one-line description
	End   string // the command that removes the grant
}

// Violations returns the grants that outlast the rights of the user who made them, sorted by room and then by user. changes
// are the successful user.set and room.set entries of the audit log, oldest first. Without them, Violations has to guess who
// set a user's expiry or a room's GrantTo, and when.
func Violations(s State, changes []bus.AuditEntry) []Violation {
	f := &violationFinder{State: s, userChanges: map[bus.UserKey][]bus.AuditEntry{}, editors: map[bus.RoomID][]string{}}
	for _, e := range changes {
		if k, err := bus.ParseUserKey(e.User); err == nil {
			first := s.Person(k).First
			f.userChanges[first] = append(f.userChanges[first], e)
		} else if !slices.Contains(f.editors[e.Room], e.Actor) {
			f.editors[e.Room] = append(f.editors[e.Room], e.Actor)
		}
	}
	for _, room := range s.Rooms() {
		if room.Status != bus.RoomActive {
			continue
		}
		suspect := f.checkGrantTo(room.Room)
		for _, m := range s.Members(room.ID) {
			f.checkMembership(room.Room, m.Membership, suspect)
		}
	}
	for _, u := range s.Users() {
		expired := FixedExpiry(u.User) != nil && u.ExpiredAt(s.Now)
		switch {
		case u.Status == bus.Revoked || u.Becomes != "" || expired:
		case u.Kind().IsHook():
			f.checkReadToken(u.User)
		default:
			f.checkUser(u.User)
		}
	}
	return f.found
}

type violationFinder struct {
	State
	userChanges map[bus.UserKey][]bus.AuditEntry // by the person's first key
	editors     map[bus.RoomID][]string          // who has changed the settings of a room
	found       []Violation
}

func (f *violationFinder) report(end, format string, args ...any) {
	f.found = append(f.found, Violation{fmt.Sprintf(format, args...), end})
}

// lookupPerson returns the Person for name, the author of a record as stored in fields such as AddedBy. ok is false if name is
// an operator or a service rather than a user key.
func (f *violationFinder) lookupPerson(name string) (p Person, ok bool) {
	k, err := bus.ParseUserKey(name)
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

// expiryAt returns the admin-set expiry that p had at time at. It returns nil if p has none, or if it was set after that time.
func (f *violationFinder) expiryAt(p Person, at time.Time) *time.Time {
	if f.lastChange(p, "expiry").At.After(at) {
		return nil
	}
	return FixedExpiry(p.User)
}

func (f *violationFinder) maySetGrantTo(p Person, id bus.RoomID) bool {
	return p.ActiveAt(f.Now) && MayDelegate(f.State, p.Key.NKey(), Delegation{Room: id, Control: true}) == nil
}

// checkGrantTo reports whether room.GrantTo, the setting that approves access requests automatically, may have been set by a
// user who could not set it today. It records a Violation in that case, and also if the setting has become void.
func (f *violationFinder) checkGrantTo(room bus.Room) (suspect bool) {
	unset := bus.Command("unibusctl room set %s --grant-to ''", room.ID)
	if _, _, reason := GrantTo(f.State, room); reason != "" {
		f.report(unset, "room %s no longer lets the members of %s in: %s. Set --grant-to again if you want it", room.ID,
			room.GrantTo, reason)
	}
	if room.GrantTo == "" || room.GrantToBy != "" {
		return false
	}
	editors := f.editors[room.ID]
	trusted, _, _ := f.Room(room.GrantTo)
	if _, _, known := f.Membership(room.ID, f.Person(trusted.Creator).Key); len(editors) == 0 && known {
		editors = []string{trusted.Creator.NKey()}
	}
	for _, name := range editors {
		if p, ok := f.lookupPerson(name); ok && !f.maySetGrantTo(p, room.ID) {
			f.report(unset, "room %s lets the members of %s in, and %s, who may have set that, is no permanent owner",
				room.ID, room.GrantTo, p.Handle)
			return true
		}
	}
	return false
}

// originalGrant returns the record that names who granted a membership. Earlier releases overwrote that name with the
// caller of a key rotation.
func (f *violationFinder) originalGrant(m bus.Membership) bus.Membership {
	all := f.membershipHistory(m)
	for _, m := range all[:len(all)-1] {
		if u, _, _ := f.User(m.User); m.AddedBy != u.CreatedBy {
			return m
		}
	}
	return all[len(all)-1]
}

func (f *violationFinder) checkMembership(room bus.Room, m bus.Membership, suspectGrantTo bool) {
	if m.Status != bus.Present && m.Status != bus.Invited {
		return
	}
	to := f.Person(m.User)
	grant := f.originalGrant(m)
	if to.Key != m.User || to.Status == bus.Revoked {
		return
	}
	remove := bus.Command("unibusctl room remove %s %s", room.ID, to.Handle)
	if m.Through != "" && m.ExpiresAt != nil {
		setItThemselves := slices.ContainsFunc(f.editors[room.ID], func(name string) bool {
			p, _ := f.lookupPerson(name)
			return p.HasKey(m.User)
		})
		if suspectGrantTo || (setItThemselves && room.GrantToBy == "") {
			f.report(remove, "%s is %s of room %s until %s, through a grant_to that no permanent owner may have set",
				to.Handle, m.Role, room.ID, formatRFC3339(m.ExpiresAt))
		}
		return
	}
	by, ok := f.lookupPerson(grant.AddedBy)
	if !ok || to.HasKey(room.Creator) {
		return
	}
	invited := grant.AddedAt
	until := FixedExpiry(to.User)
	if n := len(grant.Adds); n > 0 { // AddedAt is when they accepted
		invited = grant.Adds[n-1].At
	}
	if m.PermanentRole() == "" {
		until = earlierExpiry(until, m.ExpiresAt)
	}
	own, _, _ := f.Membership(room.ID, by.Key)
	extension := f.lastChange(to, "expiry")
	switch end := f.expiryAt(by, grant.AddedAt); {
	case f.wasRevivedByRotation(grant.AddedBy, invited, grant.AddedAt, m.Status == bus.Invited):
		f.report(remove, "%s is %s in room %s by an invitation that had ended, and that a new key of %s brought back",
			to.Handle, m.Status, room.ID, by.Handle)
	case m.Status == bus.Invited: // State.Invitation already enforces the rules
	case by.First == to.First:
		if m.PermanentRole() != "" && to.Kind().UsesSSO() && to.Role != bus.Admin && f.isGrantedByGroup(room.ID) {
			f.report(remove, "%s has made themselves a permanent %s of room %s, which single sign-on groups open",
				to.Handle, m.PermanentRole(), room.ID)
		}
	case expiresAfter(until, end) && (!extension.At.After(grant.AddedAt) || extension.Actor == grant.AddedBy):
		f.report(remove, "%s is %s of room %s beyond %s, the end of the access of %s, who added them", to.Handle, m.Role,
			room.ID, formatRFC3339(end), by.Handle)
	case m.PermanentRole() == bus.Owner && own.AddedBy == bus.SSOActor && own.Role == bus.Owner && by.Role != bus.Admin &&
		!own.AddedAt.After(grant.AddedAt):
		f.report(remove, "%s is a permanent owner of room %s, added by %s, who was owner only through a single sign-on group",
			to.Handle, room.ID, by.Handle)
	}
}

func (f *violationFinder) isGrantedByGroup(id bus.RoomID) bool {
	sso, _ := SSO(f.State)
	return slices.ContainsFunc(sso.Groups, func(g bus.SSOGroup) bool {
		return slices.ContainsFunc(g.Rooms, func(room bus.InvitedRoom) bool { return room.Room == id })
	})
}

// wasRevivedByRotation reports whether a key rotation made an invalidated grant valid again, by dropping InterruptedAt from
// the record of the grant's creator. made is when the grant was created. If the grant is no longer open, the result is true
// only if it was used after the interruption.
func (f *violationFinder) wasRevivedByRotation(creator string, made, used time.Time, open bool) bool {
	k, err := bus.ParseUserKey(creator)
	if err != nil {
		return false
	}
	keys := f.keyChain(k)
	for i, u := range keys[:len(keys)-1] {
		dropped := u.InterruptedAt != nil && u.InterruptedAt.After(made) && keys[i+1].InterruptedAt == nil
		if dropped && (open || used.After(*u.InterruptedAt)) {
			return true
		}
	}
	return false
}

func (f *violationFinder) checkReadToken(u bus.User) {
	for _, secret := range u.Hook.ValidSecrets(f.Now) {
		if by, _ := f.lookupPerson(secret.SeenBy); u.Hook.Reads &&
			f.wasRevivedByRotation(secret.SeenBy, secret.MadeAt, f.Now, true) {
			f.report(bus.Command("unibusctl hook revoke %s %s", u.Hook.Room, u.Hook.Name),
				"the read token %s of room %s had ended, and a new key of %s brought it back until the upgrade",
				u.Hook.Name, u.Hook.Room, by.Handle)
			return
		}
	}
}

// checkUser records a Violation if u's access outlasts that of the user who last granted it. That is whoever most recently
// registered u, rotated their key, made them an admin, or set their expiry.
func (f *violationFinder) checkUser(u bus.User) {
	to := f.Person(u.Key)
	first, _, _ := f.User(to.First)
	name := first.CreatedBy
	at := first.CreatedAt
	did := "let them in"
	given := f.LastRotationByOther(u.Key)
	if given != nil {
		name = given.By
		at = given.At
		did = "gave them their key"
	}
	if e := f.lastChange(to, "expiry", "role admin"); e.At.After(at) {
		name = e.Actor
		at = e.At
		did = "changed their access"
		given = nil
	}
	by, ok := f.lookupPerson(name)
	end := f.expiryAt(by, at)
	if !ok || !expiresAfter(FixedExpiry(u), end) {
		return
	}
	command := bus.Command("unibusctl user set %s --expires %s", u.Handle, formatRFC3339(end))
	if given != nil || !end.After(f.Now) {
		command = bus.Command("unibusctl user revoke %s", u.Handle)
	}
	f.report(command, "%s is %s beyond %s, the end of the access of %s, who %s", u.Handle, u.Role, formatRFC3339(end),
		by.Handle, did)
}
