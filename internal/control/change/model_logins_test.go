package change_test

import (
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file has the model's login tokens, and compares where each credential leads.

type loginToken struct {
	id                      string
	who                     int
	forShop, byOther, ended bool
	until                   modelTime
}

func (m *model) hasRooms(who int) bool {
	for room, s := range m.people[who].rooms {
		if s.role() != none && !m.rooms[room].archived {
			return true
		}
	}
	return false
}

// expireLogins marks what has ended, so that nothing brings it back.
func (m *model) expireLogins() {
	for who := range m.people {
		m.people[who].shop = m.people[who].shop.at(m.now)
	}
	for n := range m.tokens {
		t := &m.tokens[n]
		p := m.people[t.who]
		lostShop, isNoMachine := t.forShop && !p.shop.terms().isAccess(), t.byOther && !p.machine
		t.ended = t.ended || m.now >= t.until || !m.active(t.who) || lostShop || isNoMachine
	}
}

func removeDefault(r *run, s step) *plan {
	return r.changeUser(s, "%s removes the default account of %s", func(p *person) { p.shop.isDefault = false },
		r.patch(bus.UserPatch{NoDefaultAccount: true}))
}

func setMachine(r *run, s step) *plan {
	return r.changeUser(s, "%s changes whether %s is a machine", func(p *person) { p.machine = !p.machine },
		r.patch(bus.UserPatch{Machine: new(!r.people[s.who].machine)}))
}

func createToken(r *run, s step) *plan {
	mayAsk := r.isAdmin(s.by) || (s.by == s.who && r.active(s.by))
	if !mayAsk || !r.exists(s.who) || len(r.tokens) == record.MaxLoginTokens {
		return nil
	}
	p := r.people[s.who]
	_, stored := record.GenerateLoginToken()
	t := loginToken{id: stored.ID, who: s.who, forShop: s.n%3 != 0, byOther: s.by != s.who, until: r.until(s)}
	n := bus.NewLoginToken{Permanent: s.minutes == never}
	if !n.Permanent {
		n.TTL = time.Duration(s.minutes) * time.Minute
	}
	hasTarget := !p.shop.isDefault
	if t.forShop {
		n.Account, hasTarget = shop, p.shop.terms().isAccess()
	}
	mayDelegate := p.machine && min(t.until, p.expiry) <= r.expiryOf(s.by)
	return &plan{
		fmt.Sprintf("%s creates a token of %s for %q %s", names[s.by], names[s.who], n.Account, s.minutes.describe()),
		r.active(s.who) && hasTarget && (!t.byOther || mayDelegate),
		func() error {
			_, _, err := r.storeFor(s.by).AddLoginToken(r.ctx, r.keys[s.who], stored, n)
			return err
		},
		func() { r.tokens = append(r.tokens, t) },
	}
}

func revokeToken(r *run, s step) *plan {
	if s.n >= len(r.tokens) || !r.isAdmin(s.by) {
		return nil
	}
	t := &r.tokens[s.n]
	return &plan{
		fmt.Sprintf("%s revokes token %d", names[s.by], s.n+1), true,
		func() error {
			holder, _ := r.cluster.State().TokenHolder(t.id)
			return errorOf(r.storeFor(s.by).RevokeLoginToken(r.ctx, holder.Key, t.id))
		},
		func() { t.ended = true },
	}
}

// A login is a credential, with what the model says that it gives.
type login struct {
	what    string
	key     bus.UserKey
	try     func(a *access.Access, now time.Time) (*access.Access, string)
	isBare  bool // where it leads can change without an end of its connections
	toRooms bool
	inShop  rightSet
}

// logins returns every credential of the run, as the model m judges it.
func (r *run) logins(m *model, state access.State) (all []login) {
	for who, k := range r.keys {
		s, inShop := m.people[who].shop, rightSet(0)
		if m.active(who) {
			inShop = s.terms().rights
		}
		named := func(account bus.AppAccount) func(*access.Access, time.Time) (*access.Access, string) {
			return func(a *access.Access, now time.Time) (*access.Access, string) { return a.ForKey(account, now) }
		}
		bare := login{what: "the bare key of " + names[who], key: k, try: named(""), isBare: true, toRooms: m.active(who) && !s.isDefault}
		if s.isDefault {
			bare.inShop = inShop
		}
		all = append(all, bare,
			login{what: "the key of " + names[who] + " for shop", key: k, try: named(shop), inShop: inShop},
			login{what: "the key of " + names[who] + " for billing", key: k, try: named("billing")})
	}
	for n, t := range m.tokens {
		holder, _ := state.TokenHolder(t.id)
		for _, account := range []bus.AppAccount{"", shop} {
			l := login{what: fmt.Sprintf("token %d for %q", n+1, account), key: holder.Key}
			l.try = func(a *access.Access, now time.Time) (*access.Access, string) {
				return a.ForLogin(access.Login{Account: account, Token: t.id}, now)
			}
			switch s := m.people[t.who].shop; {
			case t.ended || t.forShop != (account == shop):
			case t.forShop:
				l.inShop = s.terms().rights
			default:
				l.toRooms = !s.isDefault
			}
			all = append(all, l)
		}
	}
	return append(all, workloadLogins(m, state)...)
}

// admit returns what the auth service gives a login, or nil.
func (l login) admit(state access.State) *access.Access {
	a, _ := state.Access(l.key)
	if a == nil {
		return nil
	}
	if in, _ := a.Admitted(state.Now); !in {
		return nil
	}
	part, _ := l.try(a, state.Now)
	return part
}

// compareLogins is the part of run.compare for accounts and tokens.
func (r *run) compareLogins(m *model, state access.State, check func(got, want any, format string, args ...any)) {
	for _, l := range r.logins(m, state) {
		var given bus.AccountAccess
		toRooms := false
		if part := l.admit(state); part != nil {
			var isApp bool
			given, isApp = part.Account()
			toRooms = !isApp
			check(isApp && (len(part.Rooms) > 0 || part.Gateway || given.Account != shop), false, "%s reaches more than shop", l.what)
		}
		check(toRooms, l.toRooms, "%s leads to the rooms", l.what)
		check(terms{rightSetOf(given.AccountRights), unlimited}, terms{l.inShop, unlimited}, "%s has in shop", l.what)
	}
	for who, k := range r.keys {
		u, _, _ := state.User(k)
		check(termsOf(u, m.now), m.people[who].shop.terms(), "the grant of %s", names[who])
	}
}

// watchSessions is called before a step, and opens a session with each credential that leads to the account. Its result is called
// after the step, and returns a session that would stay although the model has changed its rights, or be closed although it has not.
func (r *run) watchSessions() func() string {
	type open struct {
		login
		access.Session
		patterns string
	}
	var sessions []open
	before := r.cluster.State()
	for _, l := range r.logins(&r.model, before) {
		if part := l.admit(before); part != nil && l.inShop != 0 && !l.isBare {
			tags, _ := json.Marshal(part.Tags())
			given, _ := part.Account()
			sessions = append(sessions, open{l, access.ReadSession(tags, before.Now.Add(-time.Hour), false), given.String()})
		}
	}
	return func() string {
		state := r.cluster.State()
		now := map[string]login{}
		for _, l := range r.logins(&r.model, state) {
			now[l.what] = l
		}
		for _, s := range sessions {
			is := now[s.what]
			a, _ := state.Access(s.key)
			want := is.key != s.key || is.inShop != s.inShop
			if part := is.admit(state); !want && part != nil { // other patterns for the same subjects close it too
				given, _ := part.Account()
				want = given.String() != s.patterns
			}
			if got := state.Exceeds(s.Session, a); got != want {
				return fmt.Sprintf("the connection with %s is closed: %t in unibus, %t in the model", s.what, got, want)
			}
		}
		return ""
	}
}
