package access

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file finds grants that earlier releases have stored against the rules of delegation and
// continuity. They stay in force, because records do not say for certain what somebody held at the
// time, and ending a wanted grant locks people out. So an operator decides.

// Violation is a grant that needs an operator's attention.
type Violation struct {
	Found string // one line for people
	End   string // the command that ends it
}

// Violations returns the grants that outlast the right of whoever made them, sorted by room and then
// by user. changes are the successful user.set and room.set entries of the audit log, oldest first.
// Without them it has to guess who has set an expiry or grant_to, and when.
func Violations(s State, changes []bus.AuditEntry) []Violation {
	r := &review{State: s, userChanges: map[bus.UserKey][]bus.AuditEntry{}, editors: map[bus.RoomID][]string{}}
	for _, e := range changes {
		if k, err := bus.ParseUserKey(e.User); err == nil {
			first := s.Person(k).First
			r.userChanges[first] = append(r.userChanges[first], e)
		} else if !slices.Contains(r.editors[e.Room], e.Actor) {
			r.editors[e.Room] = append(r.editors[e.Room], e.Actor)
		}
	}
	for _, room := range s.Rooms() {
		if room.Status != bus.RoomActive {
			continue
		}
		suspect := r.grantTo(room.Room)
		for _, m := range s.Members(room.ID) {
			r.member(room.Room, m.Membership, suspect)
		}
	}
	for _, u := range s.Users() {
		switch {
		case u.Status == bus.Revoked || u.Becomes != "" || FixedEnd(u.User) != nil && u.ExpiredAt(s.Now):
		case u.Hook != nil:
			r.readToken(u.User)
		default:
			r.user(u.User)
		}
	}
	return r.found
}

type review struct {
	State
	userChanges map[bus.UserKey][]bus.AuditEntry // by the person's first key
	editors     map[bus.RoomID][]string          // who has changed the settings of a room
	found       []Violation
}

func (r *review) add(end, format string, args ...any) {
	r.found = append(r.found, Violation{fmt.Sprintf(format, args...), end})
}

// person returns the person behind a name in a record. ok is false for an operator or a service.
func (r *review) person(name string) (p Person, ok bool) {
	k, err := bus.ParseUserKey(name)
	if err != nil {
		return p, false
	}
	return r.Person(k), true
}

// lastChange returns the newest change of a person whose detail has one of these words.
func (r *review) lastChange(p Person, words ...string) (last bus.AuditEntry) {
	for _, e := range r.userChanges[p.First] {
		if slices.ContainsFunc(words, func(word string) bool { return strings.Contains(e.Detail, word) }) {
			last = e
		}
	}
	return last
}

// endAt returns the fixed end that a person had at a time; nil if they had none, or got it later.
func (r *review) endAt(p Person, at time.Time) *time.Time {
	if r.lastChange(p, "expiry").At.After(at) {
		return nil
	}
	return FixedEnd(p.User)
}

func (r *review) maySetGrantTo(p Person, id bus.RoomID) bool {
	return p.ActiveAt(r.Now) && MayDelegate(r.State, p.Key.NKey(), Delegation{Room: id, Control: true}) == nil
}

// grantTo reports whether the grant_to of a room may be by somebody who could not set it today.
func (r *review) grantTo(room bus.Room) (suspect bool) {
	unset := bus.Command("unibusctl room set %s --grant-to ''", room.ID)
	if _, _, why := GrantTo(r.State, room); why != "" {
		r.add(unset, "room %s no longer lets the members of %s in: %s. Set --grant-to again if you want it", room.ID, room.GrantTo, why)
	}
	if room.GrantTo == "" || room.GrantToBy != "" {
		return false
	}
	editors := r.editors[room.ID]
	trusted, _, _ := r.Room(room.GrantTo)
	if _, _, known := r.Membership(room.ID, r.Person(trusted.Creator).Key); len(editors) == 0 && known {
		editors = []string{trusted.Creator.NKey()}
	}
	for _, name := range editors {
		if p, ok := r.person(name); ok && !r.maySetGrantTo(p, room.ID) {
			r.add(unset, "room %s lets the members of %s in, and %s, who may have set that, is no permanent owner", room.ID, room.GrantTo, p.Handle)
			return true
		}
	}
	return false
}

// decided returns the record that says who has granted a membership. Earlier releases named
// whoever made a new key instead.
func (r *review) decided(m bus.Membership) bus.Membership {
	all := r.originals(m)
	for _, m := range all[:len(all)-1] {
		if u, _, _ := r.User(m.User); m.AddedBy != u.CreatedBy {
			return m
		}
	}
	return all[len(all)-1]
}

func (r *review) member(room bus.Room, m bus.Membership, suspectGrantTo bool) {
	if m.Status != bus.Present && m.Status != bus.Invited {
		return
	}
	to, grant := r.Person(m.User), r.decided(m)
	if to.Key != m.User || to.Status == bus.Revoked {
		return
	}
	remove := bus.Command("unibusctl room remove %s %s", room.ID, to.Handle)
	if m.Through != "" && m.ExpiresAt != nil {
		setItThemselves := slices.ContainsFunc(r.editors[room.ID], func(name string) bool { p, _ := r.person(name); return p.Had(m.User) })
		if suspectGrantTo || setItThemselves && room.GrantToBy == "" {
			r.add(remove, "%s is %s of room %s until %s, through a grant_to that no permanent owner may have set", to.Handle, m.Role, room.ID, rfc3339(m.ExpiresAt))
		}
		return
	}
	by, ok := r.person(grant.AddedBy)
	if !ok || to.Had(room.Creator) {
		return
	}
	invited, until := grant.AddedAt, FixedEnd(to.User)
	if n := len(grant.Adds); n > 0 { // AddedAt is when they accepted
		invited = grant.Adds[n-1].At
	}
	if m.Lasting() == "" {
		until = earlier(until, m.ExpiresAt)
	}
	own, _, _ := r.Membership(room.ID, by.Key)
	prolonged := r.lastChange(to, "expiry")
	switch end := r.endAt(by, grant.AddedAt); {
	case r.revived(grant.AddedBy, invited, grant.AddedAt, m.Status == bus.Invited):
		r.add(remove, "%s is %s in room %s by an invitation that had ended, and that a new key of %s brought back", to.Handle, m.Status, room.ID, by.Handle)
	case m.Status == bus.Invited: // Invitation applies the rules
	case by.First == to.First:
		if m.Lasting() != "" && to.Account != nil && to.Role != bus.Admin && r.groupsOpen(room.ID) {
			r.add(remove, "%s has made themselves a permanent %s of room %s, which single sign-on groups open", to.Handle, m.Lasting(), room.ID)
		}
	case outlasts(until, end) && (!prolonged.At.After(grant.AddedAt) || prolonged.Actor == grant.AddedBy):
		r.add(remove, "%s is %s of room %s beyond %s, the end of the access of %s, who added them", to.Handle, m.Role, room.ID, rfc3339(end), by.Handle)
	case m.Lasting() == bus.Owner && own.AddedBy == bus.BySSO && own.Role == bus.Owner && by.Role != bus.Admin && !own.AddedAt.After(grant.AddedAt):
		r.add(remove, "%s is a permanent owner of room %s, added by %s, who was owner only through a single sign-on group", to.Handle, room.ID, by.Handle)
	}
}

func (r *review) groupsOpen(id bus.RoomID) bool {
	sso, _ := SSO(r.State)
	return slices.ContainsFunc(sso.Groups, func(g bus.SSOGroup) bool {
		return slices.ContainsFunc(g.Rooms, func(room bus.InvitedRoom) bool { return room.Room == id })
	})
}

// revived reports whether a rotation has dropped an interruption that had ended what a key made at
// that time. What is not open any more counts if it was used after that rotation.
func (r *review) revived(maker string, made, used time.Time, open bool) bool {
	k, err := bus.ParseUserKey(maker)
	if err != nil {
		return false
	}
	keys := r.continuedBy(k)
	for i, u := range keys[:len(keys)-1] {
		dropped := u.InterruptedAt != nil && u.InterruptedAt.After(made) && keys[i+1].InterruptedAt == nil
		if dropped && (open || used.After(*u.InterruptedAt)) {
			return true
		}
	}
	return false
}

func (r *review) readToken(u bus.User) {
	for _, secret := range u.Hook.Good(r.Now) {
		if by, _ := r.person(secret.SeenBy); u.Hook.Reads && r.revived(secret.SeenBy, secret.MadeAt, r.Now, true) {
			r.add(bus.Command("unibusctl hook revoke %s %s", u.Hook.Room, u.Hook.Name),
				"the read token %s of room %s had ended, and a new key of %s brought it back until the upgrade", u.Hook.Name, u.Hook.Room, by.Handle)
			return
		}
	}
}

// user looks at the newest decision about a user's access: who has let them in, given them a key,
// made them an admin, or set their expiry.
func (r *review) user(u bus.User) {
	to := r.Person(u.Key)
	first, _, _ := r.User(to.First)
	name, at, did := first.CreatedBy, first.CreatedAt, "let them in"
	given := r.KeyGiven(u.Key)
	if given != nil {
		name, at, did = given.By, given.At, "gave them their key"
	}
	if e := r.lastChange(to, "expiry", "role admin"); e.At.After(at) {
		name, at, did, given = e.Actor, e.At, "changed their access", nil
	}
	by, ok := r.person(name)
	end := r.endAt(by, at)
	if !ok || !outlasts(FixedEnd(u), end) {
		return
	}
	command := bus.Command("unibusctl user set %s --expires %s", u.Handle, rfc3339(end))
	if given != nil || !end.After(r.Now) {
		command = bus.Command("unibusctl user revoke %s", u.Handle)
	}
	r.add(command, "%s is %s beyond %s, the end of the access of %s, who %s", u.Handle, u.Role, rfc3339(end), by.Handle, did)
}
