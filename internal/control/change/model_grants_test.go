package change_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// This file has the model's grants for the application account, and their operations. Rights are sets of sample subjects here,
// and not patterns.

const shop bus.AppAccount = "shop"

// A rightSet says which of sampleSubjects a person may use.
type rightSet int

const (
	publishOrder rightSet = 1 << iota
	publishCancel
	publishOther
	subscribeHR
	subscribeInbox
	subscribeOther

	allRights       = subscribeOther<<1 - 1
	publishRights   = publishOrder | publishCancel | publishOther
	subscribeRights = allRights &^ publishRights
)

var sampleSubjects = [...]string{"publish orders.new", "publish orders.cancel", "publish x", "subscribe hr.pay", "subscribe _INBOX.1", "subscribe x"}

// In the account, a reader only subscribes, a writer publishes only orders, and an owner has it in full.
func (r role) rightSet() rightSet {
	return [...]rightSet{0, subscribeHR | subscribeOther, allRights &^ publishOther, allRights}[r]
}

func (r role) rights() bus.AccountRights {
	return [...]bus.AccountRights{
		{},
		{Mode: bus.AccountSubscribeOnly},
		{ // a preset closes both directions, and {handle} adds nothing to it
			Mode: bus.AccountPatterns, Presets: []bus.Preset{"publish:orders.>"},
			Publish: bus.SubjectPatterns{Allow: []string{"orders.{handle}"}}, Subscribe: bus.SubjectPatterns{Allow: []string{">"}},
		},
		{Mode: bus.AccountFull},
	}[r]
}

func (r role) accounts() []bus.AccountAccess {
	if r == none {
		return []bus.AccountAccess{}
	}
	return []bus.AccountAccess{{Account: shop, AccountRights: r.rights()}}
}

// rightSetOf returns the sample subjects that NATS would allow.
func rightSetOf(rights bus.AccountRights) (set rightSet) {
	publish, subscribe := rights.Permissions()
	for i, sample := range sampleSubjects {
		direction, subject, _ := strings.Cut(sample, " ")
		patterns := subscribe
		if direction == "publish" {
			patterns = publish
		}
		matches := func(pattern string) bool {
			prefix, isWildcard := strings.CutSuffix(pattern, ">")
			return pattern == subject || (isWildcard && strings.HasPrefix(subject, prefix))
		}
		if (len(patterns.Allow) == 0 || slices.ContainsFunc(patterns.Allow, matches)) && !slices.ContainsFunc(patterns.Deny, matches) {
			set |= 1 << i
		}
	}
	return set
}

const unlimited = bus.MaxConnectionLimit + 1

// terms are what somebody may do in the account. The zero value is no access.
type terms struct {
	rights      rightSet
	connections int
}

var noLimits = terms{allRights, unlimited}

func (r role) terms() terms {
	if r == none {
		return terms{}
	}
	return terms{r.rightSet(), unlimited}
}

func (t terms) isAccess() bool { return t != terms{} }

func (t terms) covers(other terms) bool { return t.limitedBy(other) == other }

func (t terms) limitedBy(other terms) terms {
	return terms{t.rights & other.rights, min(t.connections, other.connections)}
}

func (t terms) or(other terms) terms {
	return terms{t.rights | other.rights, max(t.connections, other.connections)}
}

// isWithinEither reports whether a and b justify t. unibus doesn't piece a pattern together from two grants, so one of them
// must allow all that t publishes, and one all that it subscribes to. Only full access justifies full access.
func (t terms) isWithinEither(a, b terms) bool {
	isAllowedByOne := func(rights rightSet) bool { return rights&^a.rights == 0 || rights&^b.rights == 0 }
	if t.rights == allRights && !isAllowedByOne(allRights) {
		return false
	}
	return a.or(b).covers(t) && isAllowedByOne(t.rights&publishRights) && isAllowedByOne(t.rights&subscribeRights)
}

func (t terms) String() string {
	var allowed []string
	for i, sample := range sampleSubjects {
		if t.rights&(1<<i) != 0 {
			allowed = append(allowed, sample)
		}
	}
	if t.isAccess() && t.connections != unlimited {
		allowed = append(allowed, fmt.Sprint(t.connections, " connections"))
	}
	return "[" + strings.Join(allowed, ", ") + "]"
}

// A period is a time for which an admin or an invite has decided about a person.
type period struct {
	terms
	until   modelTime
	isLimit bool // it gives nothing, and limits the groups
}

// A shopAccess is a person's access to the account.
type shopAccess struct {
	periods   [8]period // in order; the rest is zero
	last      terms     // of the last period that has ended
	keepsLast bool      // the periods are an exception, and do not replace last
	isUnclear bool      // last is only a limit, so a grant must name its rights
	isRevoked bool      // after the periods, no group gives the account
	byGroup   role
	isDefault bool
}

func (s shopAccess) list() []period {
	return s.periods[:slices.Index(s.periods[:], period{})]
}

func (s shopAccess) with(periods ...period) shopAccess {
	s.periods = [len(s.periods)]period{}
	copy(s.periods[:], periods)
	return s
}

// at returns s without the periods that have ended by now.
func (s shopAccess) at(now modelTime) shopAccess {
	for s.periods[0].until != 0 && s.periods[0].until <= now {
		if !s.keepsLast {
			s.last, s.isUnclear = s.periods[0].terms, s.periods[0].isLimit
		}
		s = s.with(s.list()[1:]...)
		s.keepsLast = s.keepsLast && len(s.list()) > 0
	}
	return s
}

// terms returns what the person may do in the first period.
func (s shopAccess) terms() terms {
	switch first := s.periods[0]; {
	case first.isLimit:
		return s.byGroup.terms().limitedBy(first.terms)
	case first.isAccess():
		return first.terms
	case s.isRevoked:
		return terms{}
	}
	return s.byGroup.terms()
}

func (s shopAccess) hasOwn() bool { return s.periods[0].isAccess() && !s.periods[0].isLimit }

// former returns the terms from which a grant starts.
func (s shopAccess) former() terms {
	for _, t := range []terms{s.terms(), s.periods[0].terms, s.last} {
		if t.isAccess() {
			return t
		}
	}
	return noLimits
}

// followsGroups is the period after an exception to the grant of a group.
var followsGroups = period{noLimits, never, true}

// lasting returns the former rights that remain if the access ends now.
func (s shopAccess) lasting() (_ terms, isUnclear bool) {
	all := s.list()
	if s.byGroup == none || s.isRevoked {
		if s.keepsLast || len(all) == 0 {
			return s.last, s.isUnclear
		}
		return all[len(all)-1].terms, all[len(all)-1].isLimit
	}
	if len(all) == 0 || all[len(all)-1].until != never {
		all = append(all, followsGroups)
	}
	final := s.with(all[len(all)-1])
	if len(all) > 1 && !final.hasOwn() {
		if previous := s.with(all[len(all)-2]).terms(); final.terms().covers(previous) {
			return previous, false
		}
	}
	return final.terms(), false
}

// needsRights reports whether req is refused, because it names no rights for a person without access. It is only a limit, or the
// person has no rights to start from.
func (s shopAccess) needsRights(req grantRequest) bool {
	return req.role == none && s.hasEnded() && (req.isLimit() || s.periods[0].isLimit || s.isUnclear)
}

func (s shopAccess) hasEnded() bool { return s.isKnown() && !s.terms().isAccess() }

// prolongsUnnamed reports whether req is refused, because something of an exception that it does not name would last longer.
func (s shopAccess) prolongsUnnamed(req grantRequest) bool {
	isException := s.terms().isAccess() && (len(s.list()) > 1 || s.keepsLast)
	if namesTerms := req.role != none || req.isLimit(); !isException || !namesTerms {
		return false
	}
	lasting, isUnclear := s.lasting()
	allowed := req.applyTo(lasting)
	hasEnded := s.keepsLast && (s.byGroup == none || s.isRevoked)
	if req.isLimit() && (hasEnded || isUnclear) {
		allowed = terms{}
	}
	next := s.granted(req)
	for _, p := range s.list() {
		for _, group := range []role{s.byGroup, none} {
			was, is := s.at(p.until), next.at(p.until)
			was.byGroup, is.byGroup = group, group
			if p.until < req.until && !is.terms().isWithinEither(allowed, was.terms()) {
				return true
			}
		}
	}
	return false
}

// givesUnnamed reports whether req is refused, because the person would get rights that it does not name, or keep them without
// their groups.
func (s shopAccess) givesUnnamed(req grantRequest, now modelTime) bool {
	if hasExpiry := req.until != 0 && req.until != never; req.role == none && !req.isLimit() && !hasExpiry {
		return false // it names the whole account
	}
	next := s.granted(req)
	if s.terms().isAccess() && !s.hasOwn() && req.until == 0 && next.hasOwn() {
		return true
	}

	named := req.role.rightSet()
	if req.role == none && req.until != 0 {
		named = s.terms().rights
	}
	for _, p := range slices.Concat([]period{{until: now}}, s.list(), next.list()) {
		allowed := terms{connections: unlimited}
		if req.until == 0 || p.until < req.until {
			allowed.rights = named
		}
		if p.until != never && !next.at(p.until).terms().isWithinEither(allowed, s.at(p.until).terms()) {
			return true
		}
	}
	return false
}

func (s shopAccess) isKnown() bool { return s.periods[0].isAccess() || s.last.isAccess() }

func (s shopAccess) groupExceeds(t terms) bool { return !s.isRevoked && !t.covers(s.byGroup.terms()) }

// widensUntil returns until when s gives more than was, with or without the groups. It returns 0 if it never does.
func (s shopAccess) widensUntil(was shopAccess, now modelTime) (until modelTime) {
	times := []modelTime{now, never}
	for _, p := range slices.Concat(s.list(), was.list()) {
		times = append(times, p.until)
	}
	times = slices.Compact(slices.Sorted(slices.Values(times)))
	for i, t := range times[:len(times)-1] {
		for _, group := range []role{s.byGroup, none} {
			before, after := was.at(t), s.at(t)
			if before.byGroup, after.byGroup = group, group; !before.terms().covers(after.terms()) {
				until = times[i+1]
			}
		}
	}
	return until
}

// A grantRequest is what a command names.
type grantRequest struct {
	role        role     // replaces the rights
	denies      rightSet // publishCancel or subscribeHR
	connections int
	until       modelTime
	isTemporary bool
	isDefault   bool
}

func (req grantRequest) isLimit() bool {
	return req.role == none && (req.denies != 0 || req.connections != 0)
}

func (req grantRequest) applyTo(t terms) terms {
	if req.role != none {
		t.rights = req.role.rightSet()
	}
	if req.connections != 0 {
		t.connections = req.connections
	}
	t.rights &^= req.denies
	return t
}

func (req grantRequest) change() bus.GrantChange {
	var c bus.GrantChange
	switch {
	case req.role != none:
		c = record.GrantExactly(req.role.rights())
	case req.denies == publishCancel:
		c = record.ChangeRights(&bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: []string{"orders.cancel"}}}, false)
	case req.denies == subscribeHR:
		c = record.ChangeRights(&bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Deny: []string{"hr.>"}}}, false)
	}
	if req.connections != 0 {
		c.MaxConnections = new(bus.ConnectionLimit(req.connections % unlimited))
	}
	if req.until != 0 {
		c.Expires, c.ExpiresAt = true, req.until.time()
	}
	c.Temporary, c.Default = req.isTemporary, req.isDefault
	return c
}

func (req grantRequest) describe(now modelTime) string {
	c := req.change()
	var words []string
	if c.Rights != nil {
		words = append(words, c.Rights.String())
	}
	if c.MaxConnections != nil {
		words = append(words, c.MaxConnections.String())
	}
	if req.until == never {
		words = append(words, never.describe())
	} else if req.until != 0 {
		words = append(words, (req.until - now).describe())
	}
	if req.isTemporary {
		words = append(words, "as an exception")
	}
	if req.isDefault {
		words = append(words, "as the default")
	}
	return "(" + strings.Join(words, ", ") + ")"
}

// granted returns s after the request req.
func (s shopAccess) granted(req grantRequest) shopAccess {
	s.isDefault = s.isDefault || req.isDefault
	first := period{terms: req.applyTo(s.former()), until: never}
	hasAccess := s.terms().isAccess()
	if hasAccess && s.periods[0].isAccess() {
		first.until = s.periods[0].until
	}
	if keepsTerm := req.until == 0 || req.isTemporary; hasAccess && !s.hasOwn() && keepsTerm && s.byGroup.terms().covers(first.terms) {
		first.terms, first.isLimit = req.applyTo(noLimits), true
		if s.periods[0].isLimit {
			first.terms = req.applyTo(s.periods[0].terms)
		}
	}
	var later []period
	switch {
	case req.until != 0:
		first.until = req.until
		isException := req.isTemporary || req == grantRequest{until: req.until, isDefault: req.isDefault}
		lasting, isUnclear := s.lasting()
		later = s.leftAfter(first, isException)
		s.keepsLast = s.keepsLast && s.isRevoked
		switch final := append([]period{first}, later...)[len(later)]; {
		case !isException, s.keepsLast, final.until == never, final.isLimit, !lasting.isAccess(), lasting.covers(final.terms) && !isUnclear:
		case s.byGroup != none && !s.isRevoked:
			later = append(later, followsGroups)
		default:
			s.last, s.keepsLast, s.isUnclear = lasting, true, isUnclear || (!s.isRevoked && !final.covers(lasting))
		}
	case first.until != never:
		if s.keepsLast && !s.isRevoked && s.byGroup != none {
			s = s.with(append(s.list(), followsGroups)...)
			s.keepsLast = false
		}
		later = s.laterWithin(req.applyTo(noLimits))
		if s.keepsLast {
			s.last = s.last.limitedBy(req.applyTo(noLimits))
		}
	}
	if first.isLimit && first.terms == noLimits && len(later) == 0 {
		if s.periods[0].isLimit {
			s.last, s.isUnclear = terms{}, false
		}
		return s.with()
	}
	s.isRevoked = s.isRevoked && first.until != never
	s.keepsLast = s.keepsLast && first.until != never
	return s.with(append([]period{first}, later...)...)
}

// leftAfter returns the periods that remain when first has ended.
func (s shopAccess) leftAfter(first period, isException bool) (left []period) {
	for _, p := range slices.Backward(s.list()) {
		survives := p.isLimit || (isException && !p.covers(first.terms))
		holdsGroupBack := s.groupExceeds(p.terms) && (len(left) == 0 || left[0].isLimit)
		if p.until > first.until && (survives || holdsGroupBack) {
			p.isLimit = p.isLimit || !survives
			left = slices.Insert(left, 0, p)
		}
	}
	return left
}

// laterWithin returns all periods but the first, such that the person never has more than limits.
func (s shopAccess) laterWithin(limits terms) (later []period) {
	all := s.list()
	for _, p := range all[1:] {
		p.terms = p.limitedBy(limits)
		later = append(later, p)
	}
	if all[len(all)-1].until != never && s.groupExceeds(limits) {
		later = append(later, period{limits, never, true})
	}
	return later
}

func (s shopAccess) revoked() shopAccess {
	s.last, s.isUnclear = s.lasting()
	s.keepsLast, s.isRevoked = false, true
	return s.with()
}

// rebuilt returns the access of a host that takes the place of s, with an invite that gives r.
func (s shopAccess) rebuilt(r role) shopAccess {
	switch {
	case r == none:
		return shopAccess{}
	case !s.isKnown():
		return shopAccess{}.with(period{terms: r.terms(), until: never})
	}
	host := shopAccess{last: s.last, keepsLast: s.keepsLast, isUnclear: s.isUnclear, isRevoked: s.isRevoked}
	var kept []period
	for i, p := range s.list() {
		switch both := p.rights & r.rightSet(); {
		case p.isLimit:
			kept = append(kept, p)
		case both == p.rights || both == r.rightSet():
			p.rights = both
			kept = append(kept, p)
		case i == 0: // an admin has to decide
			host.last, host.keepsLast, host.isUnclear = p.terms, false, false
			return host
		}
	}
	return host.with(kept...)
}

// unlinked returns the access of a person who no longer signs in.
func (s shopAccess) unlinked() shopAccess {
	group := s.byGroup.terms()
	if s.byGroup = none; !group.isAccess() || s.isRevoked {
		return s
	}
	s.keepsLast = false
	var own []period
	for _, p := range s.list() {
		if p.isLimit {
			p = period{terms: p.limitedBy(group), until: p.until}
		}
		own = append(own, p)
	}
	if len(own) == 0 || own[len(own)-1].until != never {
		own = append(own, period{terms: group, until: never})
	}
	return s.with(own...)
}

// requestOf returns what a step asks for, if it is one that grants the account.
func (r *run) requestOf(s step) (req grantRequest, ok bool) {
	switch s.op.name {
	case "grant account":
		if s.n != 1 && s.n != 5 {
			req.role = s.role
		}
		if s.n != 2 && s.n != 5 {
			req.until = r.until(s)
		}
		req.isDefault = s.n >= 4 && s.room == 0
		req.isTemporary = req.role != none && s.other != 0 // an access file (apply) names no exceptions
	case "limit account":
		req.denies = [...]rightSet{publishCancel, subscribeHR, 0}[s.n%3]
		if req.denies == 0 {
			req.connections = [...]int{2, 5, unlimited}[s.other]
		}
		if s.n >= 3 && s.minutes != never {
			req.until, req.isTemporary = r.until(s), true
		}
	case "replace credential":
		req.denies = [...]rightSet{publishCancel, subscribeHR, 0}[s.n%3]
		if s.n == 5 {
			req.role = s.role
		}
	default:
		return req, false
	}
	req.isTemporary = req.isTemporary && req.until != 0 && req.until != never
	return req, true
}

// mayWidenUntil is the rule of delegation for the account.
func (r *run) mayWidenUntil(s step, until modelTime) bool {
	return min(until, r.people[s.who].expiry) <= r.expiryOf(s.by)
}

func grantShop(r *run, s step) *plan {
	if !r.isAdmin(s.by) || !r.exists(s.who) {
		return nil
	}
	p := &r.people[s.who]
	req, _ := r.requestOf(s)
	is := p.shop.granted(req)
	if stored := len(is.list()); req.until != 0 && (stored > 4 || (is.keepsLast && stored == 4)) { // TestGrantsInSequenceAreBounded
		return nil
	}
	isNamed := !p.shop.needsRights(req) && !p.shop.prolongsUnnamed(req) && !p.shop.givesUnnamed(req, r.now)
	return &plan{
		fmt.Sprintf("%s grants shop to %s %s", names[s.by], names[s.who], req.describe(r.now)),
		isNamed && r.mayWidenUntil(s, is.widensUntil(p.shop, r.now)) && (!req.isDefault || !r.hasRooms(s.who)),
		func() error { return errorOf(r.storeFor(s.by).GrantAccount(r.ctx, shop, r.keys[s.who], req.change())) },
		func() { p.shop = is },
	}
}

// replaceCredential makes the calls of credential create --replace --account shop.
func replaceCredential(r *run, s step) *plan {
	p, k := &r.people[s.who], record.RandomPublicKey()
	if !r.isAdmin(s.by) || !r.exists(s.who) || !p.machine || s.by == s.who {
		return nil
	}
	req, _ := r.requestOf(s)
	if p.shop.hasEnded() || p.shop.givesUnnamed(req, r.now) { // CheckMachineSetup refuses that
		return nil
	}
	return &plan{
		fmt.Sprintf("%s replaces the credential of %s, with shop %s", names[s.by], names[s.who], req.describe(r.now)),
		r.mayAdmit(s.by, *p, false),
		func() error {
			if _, err := r.storeFor(s.by).RotateUser(r.ctx, r.keys[s.who], k); err != nil {
				return err
			}
			return errorOf(r.storeFor(s.by).GrantAccount(r.ctx, shop, k, req.change()))
		},
		func() {
			r.rotateKey(s.who, k)
			p.shop = p.shop.granted(req)
		},
	}
}

func followGroups(r *run, s step) *plan {
	if !r.isAdmin(s.by) || !r.exists(s.who) {
		return nil
	}
	p := &r.people[s.who]
	is := shopAccess{byGroup: p.shop.byGroup, isDefault: p.shop.isDefault}
	until := is.widensUntil(p.shop, r.now)
	if p.shop.isRevoked || slices.ContainsFunc(p.shop.list(), func(p period) bool { return p.isLimit && p != followsGroups }) {
		until = never
	}
	return &plan{
		fmt.Sprintf("%s returns %s to the groups' grant", names[s.by], names[s.who]), p.account && r.mayWidenUntil(s, until),
		func() error {
			return errorOf(r.storeFor(s.by).GrantAccount(r.ctx, shop, r.keys[s.who], bus.GrantChange{FollowGroups: true}))
		},
		func() { p.shop = is },
	}
}

func revokeShop(r *run, s step) *plan {
	p := &r.people[s.who]
	if !r.isAdmin(s.by) || !p.exists {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s revokes shop of %s", names[s.by], names[s.who]), p.shop.isKnown() || p.shop.byGroup != none,
		func() error { return errorOf(r.storeFor(s.by).RevokeAccount(r.ctx, shop, r.keys[s.who])) },
		func() { p.shop = p.shop.revoked() },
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
