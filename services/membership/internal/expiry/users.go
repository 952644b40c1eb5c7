package expiry

import (
	"fmt"
	"regexp"
	"time"

	"unibus.internal/bus"
)

// doctorPattern matches the test users of unibusctl doctor. They are old, and each run lets them in for another minute.
var doctorPattern = regexp.MustCompile(`^doctor-[0-9a-f]{8}-(in|out)$`)

func (l *lister) addUser(u bus.User) {
	if !u.Kind().MayConnect() || !u.ActiveAt(l.state.Now) || doctorPattern.MatchString(string(u.Handle)) {
		return
	}
	l.addTokens(u)
	lastSeen := l.presence.LastSeen(u.Key)
	// The hosts of a fleet disappear all the time, and their users are meant to expire afterwards.
	if u.Kind().IsHost() && l.state.Now.Sub(lastSeen) > minNotice {
		return
	}
	use := l.judgeUse(u, lastSeen)
	l.addOwnExpiry(u, use)
	l.addGrants(u, use)
	l.addMemberships(u, use)
}

func (l *lister) judgeUse(u bus.User, lastSeen time.Time) use {
	switch {
	case l.state.Now.Sub(lastSeen) <= useWindow:
		return inUse
	case u.Kind().IsMachine():
		return unseen
	}
	return unused
}

func newUserItem(kind bus.ExpiryKind, u bus.User, next string) Item {
	i := newItem(kind, person, next)
	i.User = u.Handle
	i.user = u.Key
	if u.Kind().IsMachine() {
		i.holder = program
	}
	return i
}

func (l *lister) addTokens(u bus.User) {
	now := l.state.Now
	for _, t := range u.LoginTokens() {
		if t.ExpiresAt == nil || u.TokenEnd(t, now) != "" {
			continue
		}
		i := newUserItem(bus.ExpiryOfToken, u, replaceTokenCommand(u, t, now))
		i.Account = t.Account
		use := l.judgeUse(u, l.presence.TokenLastSeen(t.ID))
		l.add(i, term{t.CreatedAt, *t.ExpiresAt, use}, describeToken(u, t))
	}
}

func (l *lister) addOwnExpiry(u bus.User, use use) {
	end := u.FixedExpiry()
	if end == nil {
		return
	}
	first, _, _ := l.state.User(l.state.Person(u.Key).First) // a new key does not make a user short-lived
	i := newUserItem(bus.ExpiryOfUser, u, bus.Command("unibusctl user set %s --expires TIME", u.Handle))
	l.add(i, term{first.CreatedAt, *end, use}, fmt.Sprintf("All access of %s", u.Handle))
}

func (l *lister) addGrants(u bus.User, use use) {
	now := l.state.Now
	for _, g := range u.ValidGrants(now) {
		end := u.GrantEnd(g.Account, now)
		if end == nil {
			continue
		}
		i := newUserItem(bus.ExpiryOfGrant, u, bus.Command("unibusctl account grant %s %s --expires TIME", g.Account, u.Handle))
		i.Account = g.Account
		l.add(i, term{heldSince(u, g, now), *end, use}, fmt.Sprintf("The grant of %s for account %s", u.Handle, g.Account))
	}
}

// heldSince returns the earliest time since which u is known to have had the account of g. Each change of a grant renews its
// date, but a token that still works proves that the access is older.
func heldSince(u bus.User, g bus.AccountGrant, now time.Time) time.Time {
	since := g.GrantedAt
	for _, t := range u.LoginTokens() {
		if t.Account == g.Account && t.CreatedAt.Before(since) && u.TokenEnd(t, now) == "" {
			since = t.CreatedAt
		}
	}
	return since
}

func (l *lister) addMemberships(u bus.User, use use) {
	for _, m := range l.state.MembershipsOf(u.Key) {
		if m.Status != bus.Present || m.ExpiresAt == nil || !l.isActiveRoom(m.Room) {
			continue
		}
		t := term{m.AddedAt, *m.ExpiresAt, use}
		// No record says when a permanent member got a higher role. For a person that is usually an on-call shift.
		if m.Afterwards != "" && !u.Kind().IsMachine() {
			t.from = t.until
		}
		i := newUserItem(bus.ExpiryOfMembership, u, bus.Command("unibusctl room add %s %s --expires TIME", m.Room, u.Handle))
		i.Room = m.Room
		l.add(i, t, fmt.Sprintf("The role %s of %s in room %s", m.Role, u.Handle, m.Room))
	}
}

func (l *lister) isActiveRoom(id bus.RoomID) bool {
	room, _, exists := l.state.Room(id)
	return exists && room.Status == bus.RoomActive
}
