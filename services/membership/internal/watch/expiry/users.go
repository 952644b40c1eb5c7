package expiry

import (
	"fmt"
	"regexp"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// doctorPattern matches the test users of unibusctl doctor. They are long-lived, but each run gives them access for
// only another minute.
var doctorPattern = regexp.MustCompile(`^doctor-[0-9a-f]{8}-(in|out)$`)

// rotatedUseWindow is how long a rotated token counts as in use after its last connection. The time of that connection
// can be five minutes out of date.
const rotatedUseWindow = 15 * time.Minute

// addUser adds to the list of upcoming expiries everything of u's that will expire: login tokens, the user itself,
// account grants and room memberships. It skips users who are inactive or can't connect.
func (l *lister) addUser(u record.User) {
	if !u.Kind().MayConnect() || !u.ActiveAt(l.state.Now) || doctorPattern.MatchString(string(u.Handle)) { // doctorPattern matches the test users of "unibusctl doctor"
		return
	}
	l.addTokens(u)

	lastSeen := l.presence.LastSeen(u.Key)
	// Don't warn about a fleet host that hasn't been seen for a week (minNotice). Hosts are retired all the time, and
	// expiry is how their users get cleaned up.
	if u.Kind().IsHost() && l.state.Now.Sub(lastSeen) > minNotice {
		return
	}

	use := l.usageOf(u, lastSeen)
	l.addUserExpiry(u, use)
	l.addGrants(u, use)
	l.addMemberships(u, use)
}

// addTeammate adds what will expire of u's access to one application account: their login tokens, and a service's grant
// or user. It doesn't ask when u was last seen, because that may have been in another account.
func (l *lister) addTeammate(u record.User, account bus.AppAccount) {
	_, isGranted := u.GrantFor(account, l.state.Now)
	if !isGranted || !u.ActiveAt(l.state.Now) {
		return
	}

	all := lister{state: l.state, presence: l.presence}
	all.addTokens(u)
	if u.Kind().IsMachine() && !u.Kind().IsHost() {
		all.addGrants(u, inUse)
		all.addUserExpiry(u, inUse)
	}
	for _, item := range all.items {
		if item.Kind == bus.ExpiryOfUser {
			item.Account = account
		}
		if item.Account == account {
			l.items = append(l.items, item)
		}
	}
}

// usageOf classifies u's access by when it was last used. Without recent use, a person's access counts as unused. A
// machine user's is only "unseen", because its application may just run rarely.
func (l *lister) usageOf(u record.User, lastSeen time.Time) usage {
	switch {
	case l.state.Now.Sub(lastSeen) <= useWindow:
		return inUse
	case u.Kind().IsMachine():
		return unseen
	}
	return unused
}

func newUserItem(kind bus.ExpiryKind, u record.User, fixCommand string) Item {
	item := newItem(kind, holderPerson, fixCommand)
	item.User = u.Handle
	item.user = u.Key
	if u.Kind().IsMachine() {
		item.holder = holderApplication
	}
	return item
}

// addTokens lists u's login tokens that still work and have an expiry.
func (l *lister) addTokens(u record.User) {
	now := l.state.Now
	for _, t := range u.LoginTokens() {
		if t.ExpiresAt == nil || u.TokenEnd(t, now) != "" {
			continue
		}

		// A rotated token is meant to expire, which matters only while an application still uses it.
		lastSeen := l.presence.TokenLastSeen(t.ID)
		if u.WorkingSuccessor(t, now) != "" && now.Sub(lastSeen) > rotatedUseWindow {
			continue
		}

		item := newUserItem(bus.ExpiryOfToken, u, replaceTokenCommand(u, t, now))
		item.Account = t.Account
		use := l.usageOf(u, lastSeen)
		l.add(item, validity{t.CreatedAt, *t.ExpiresAt, use}, describeToken(u, t))
	}
}

// addUserExpiry lists the expiry of user u itself, if it has one.
func (l *lister) addUserExpiry(u record.User, use usage) {
	expiresAt := u.FixedExpiry()
	if expiresAt == nil {
		return
	}

	// Measure the lifetime from the user's first key, so that a key rotation doesn't make the user look short-lived.
	original, _, _ := l.state.User(l.state.Person(u.Key).First) // First is the user's first key
	item := newUserItem(bus.ExpiryOfUser, u, bus.Command("unibusctl user set %s --expires TIME", u.Handle))
	l.add(item, validity{original.CreatedAt, *expiresAt, use}, fmt.Sprintf("All access of %s", u.Handle))
}

// addGrants lists u's grants for application accounts that have an expiry.
func (l *lister) addGrants(u record.User, use usage) {
	now := l.state.Now
	for _, g := range u.ValidGrants(now) {
		expiresAt := u.GrantEnd(g.Account, now)
		if expiresAt == nil {
			continue
		}

		item := newUserItem(bus.ExpiryOfGrant, u, bus.Command("unibusctl account grant %s %s --expires TIME", g.Account, u.Handle))
		item.Account = g.Account
		l.add(item, validity{grantHeldSince(u, g, now), *expiresAt, use}, fmt.Sprintf("The grant of %s for account %s", u.Handle, g.Account))
	}
}

// grantHeldSince returns the earliest time at which u is known to have had access to g's account. Each change to a
// grant resets its date, but an older token that still works shows that the access is older.
func grantHeldSince(u record.User, g record.AccountGrant, now time.Time) time.Time {
	since := g.GrantedAt
	for _, t := range u.LoginTokens() {
		if t.Account == g.Account && t.CreatedAt.Before(since) && u.TokenEnd(t, now) == "" {
			since = t.CreatedAt
		}
	}
	return since
}

// addMemberships adds u's expiring room memberships to the list of upcoming expiries. use says whether the user has
// been seen lately.
func (l *lister) addMemberships(u record.User, use usage) {
	for _, m := range l.state.MembershipsOf(u.Key) {
		if m.Status != bus.Present || m.ExpiresAt == nil || !l.isActiveRoom(m.Room) {
			continue
		}

		period := validity{m.AddedAt /* from */, *m.ExpiresAt /* until */, use}
		// l.add decides from the length of the period whether to warn: access that was meant to be brief gets no
		// warning.
		//
		// A person with a role to fall back on (Afterwards) has only been promoted for a while, usually for an on-call
		// shift. That should count as brief, but AddedAt is when they joined the room, and no record says when the
		// shift began. So make the period empty.
		if m.Afterwards != "" && !u.Kind().IsMachine() {
			period.from = period.until
		}

		// Name the role, or running the command after the expiry would make a reader a writer.
		extendCommand := bus.Command("unibusctl room add %s %s --role %s --expires TIME", m.Room, u.Handle, m.Role)
		item := newUserItem(bus.ExpiryOfMembership, u, extendCommand)
		item.Room = m.Room
		l.add(item, period, fmt.Sprintf("The role %s of %s in room %s", m.Role, u.Handle, m.Room))
	}
}

func (l *lister) isActiveRoom(id bus.RoomID) bool {
	room, _, exists := l.state.Room(id)
	return exists && room.Status == bus.RoomActive
}
