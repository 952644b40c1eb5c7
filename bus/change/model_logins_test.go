package change_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
)

// This file has the model's application account and login tokens. Roles stand for the rights in the account: a reader only
// subscribes, a writer has patterns, and an owner has it in full.

const shop bus.AppAccount = "shop"

func (r role) rights() bus.AccountRights {
	return [...]bus.AccountRights{
		{},
		{Mode: bus.AccountSubscribeOnly},
		{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}}},
		{Mode: bus.AccountFull},
	}[r]
}

func (r role) accounts() []bus.AccountAccess {
	if r == none {
		return []bus.AccountAccess{}
	}
	return []bus.AccountAccess{{Account: shop, AccountRights: r.rights()}}
}

// A shopAccess is a person's access to the account.
type shopAccess struct {
	own                role // from an admin or an invite; it stays known when it has ended
	until              modelTime
	isValid, isRevoked bool
	byGroup            role
	isDefault          bool
}

func (s shopAccess) role() role {
	switch {
	case s.isRevoked:
		return none
	case s.isValid:
		return s.own
	}
	return s.byGroup
}

// rebuilt returns the access of a host that takes the place of s, with an invite that gives r.
func (s shopAccess) rebuilt(r role) shopAccess {
	switch {
	case r == none:
		return shopAccess{}
	case s.own == none:
		return shopAccess{own: r, until: never, isValid: true}
	case s.isValid:
		return shopAccess{own: min(r, s.own), until: s.until, isValid: true}
	}
	return shopAccess{own: s.own, isRevoked: s.isRevoked}
}

// unlinked returns the access of a person who no longer signs in.
func (s shopAccess) unlinked() shopAccess {
	if !s.isValid && s.role() != none {
		s.own, s.until, s.isValid = s.byGroup, never, true
	}
	s.byGroup = none
	return s
}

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
		s := &m.people[who].shop
		s.isValid = s.isValid && m.now < s.until
	}
	for n := range m.tokens {
		t := &m.tokens[n]
		p := m.people[t.who]
		lostShop, isNoMachine := t.forShop && p.shop.role() == none, t.byOther && !p.machine
		t.ended = t.ended || m.now >= t.until || !m.active(t.who) || lostShop || isNoMachine
	}
}

func grantShop(r *run, s step) *plan {
	if !r.isAdmin(s.by) || !r.exists(s.who) {
		return nil
	}
	p := &r.people[s.who]
	was, had := p.shop, p.shop.role()
	namesRights, namesExpiry, namesDefault := s.n != 1 && s.n != 5, s.n != 2 && s.n != 5, s.n >= 4
	is := shopAccess{own: owner, until: never, isValid: true, byGroup: was.byGroup, isDefault: was.isDefault || namesDefault}
	switch {
	case was.isValid:
		is.own, is.until = was.own, was.until
	case had != none:
		is.own = had
	case was.own != none:
		is.own = was.own
	}
	c := bus.GrantChange{Default: namesDefault}
	if namesRights {
		is.own, c.Rights = s.role, new(s.role.rights())
	}
	if namesExpiry {
		is.until, c.Expires, c.ExpiresAt = r.until(s), true, r.until(s).time()
	}
	widens := !was.isValid || is.own > was.own || is.until > was.until
	if onlyDefault := !namesRights && !namesExpiry; onlyDefault && had != none { // a group's grant stays one
		is, widens = was, false
		is.isDefault = true
	}
	mayWiden := min(is.until, p.expiry) <= r.expiryOf(s.by)
	return &plan{
		fmt.Sprintf("%s grants shop to %s: %v, expiry %t %s, default %t", names[s.by], names[s.who], c.Rights, c.Expires,
			s.minutes.describe(), c.Default),
		(!widens || mayWiden) && (!namesDefault || !r.hasRooms(s.who)),
		func() error { return errorOf(r.storeFor(s.by).GrantAccount(r.ctx, shop, r.keys[s.who], c)) },
		func() { p.shop = is },
	}
}

func revokeShop(r *run, s step) *plan {
	p := &r.people[s.who]
	if !r.isAdmin(s.by) || !p.exists {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s revokes shop of %s", names[s.by], names[s.who]), p.shop.own != none || p.shop.byGroup != none,
		func() error { return errorOf(r.storeFor(s.by).RevokeAccount(r.ctx, shop, r.keys[s.who])) },
		func() {
			if had := p.shop.role(); had != none {
				p.shop.own = had
			}
			p.shop.isValid, p.shop.isRevoked = false, true
		},
	}
}

func recordExpiredGrants(r *run, _ step) *plan {
	expired := r.cluster.Store.ExpiredGrants()
	if len(expired) == 0 {
		return nil
	}
	return &plan{"a node records the expired grants", true, func() (err error) {
		for k := range expired {
			err = errors.Join(err, errorOf(r.cluster.Store.ExpireGrants(r.ctx, k)))
		}
		return err
	}, func() {}}
}

func removeDefault(r *run, s step) *plan {
	return r.changeUser(s, "%s removes the default account of %s", func(p *person) { p.shop.isDefault = false },
		r.patch(bus.UserPatch{NoDefaultAccount: true}))
}

func setMachine(r *run, s step) *plan {
	return r.changeUser(s, "%s changes whether %s is a machine", func(p *person) { p.machine = !p.machine },
		r.patch(bus.UserPatch{Machine: new(!r.people[s.who].machine)}))
}

func setGroupAccounts(r *run, s step) *plan {
	given, group := r.shopGroups, s.n%3
	if given[group] = s.role; s.n >= 3 {
		given[group] = none
	}
	if !r.isAdmin(s.by) || given == r.shopGroups {
		return nil
	}
	settings := ssoSettings(r.groups)
	for i := range settings.Groups {
		settings.Groups[i].Accounts = given[i].accounts()
	}
	return &plan{
		fmt.Sprintf("%s makes the group %s %s of shop", names[s.by], groupNames[group], given[group]), r.expiryOf(s.by) == never,
		func() error { return errorOf(change.SetSSO(r.ctx, r.storeFor(s.by), settings)) },
		func() {
			r.shopGroups = given
			for who, p := range r.people {
				if p.account {
					r.applyGroups(who)
				}
			}
		},
	}
}

func createToken(r *run, s step) *plan {
	mayAsk := r.isAdmin(s.by) || (s.by == s.who && r.active(s.by))
	if !mayAsk || !r.exists(s.who) || len(r.tokens) == bus.MaxLoginTokens {
		return nil
	}
	p := r.people[s.who]
	_, stored := bus.GenerateLoginToken()
	t := loginToken{id: stored.ID, who: s.who, forShop: s.n%3 != 0, byOther: s.by != s.who, until: r.until(s)}
	n := bus.NewLoginToken{Permanent: s.minutes == never}
	if !n.Permanent {
		n.TTL = time.Duration(s.minutes) * time.Minute
	}
	hasTarget := !p.shop.isDefault
	if t.forShop {
		n.Account, hasTarget = shop, p.shop.role() != none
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
	inShop  role
}

// logins returns every credential of the run, as the model m judges it.
func (r *run) logins(m *model, state access.State) (all []login) {
	for who, k := range r.keys {
		s, inShop := m.people[who].shop, none
		if m.active(who) {
			inShop = s.role()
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
				l.inShop = s.role()
			default:
				l.toRooms = !s.isDefault
			}
			all = append(all, l)
		}
	}
	return all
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
		check(given.String(), l.inShop.rights().String(), "%s has in shop", l.what)
	}
}

// watchSessions is called before a step, and opens a session with each credential that leads to the account. Its result is called
// after the step, and returns a session that would stay although the model has changed its rights, or be closed although it has not.
func (r *run) watchSessions() func() string {
	type open struct {
		login
		access.Session
	}
	var sessions []open
	before := r.cluster.State()
	for _, l := range r.logins(&r.model, before) {
		if part := l.admit(before); part != nil && l.inShop != none && !l.isBare {
			tags, _ := json.Marshal(part.Tags())
			sessions = append(sessions, open{l, access.ReadSession(tags, before.Now.Add(-time.Hour), false)})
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
			if got, want := state.Exceeds(s.Session, a), is.key != s.key || is.inShop != s.inShop; got != want {
				return fmt.Sprintf("the connection with %s is closed: %t in unibus, %t in the model", s.what, got, want)
			}
		}
		return ""
	}
}
