package bus

import (
	"cmp"
	"slices"
	"time"
)

// This file says what a change does to one user. Plans, confirmations, results and the audit log all ask ConsequencesOf, so they
// cannot disagree. It decides nothing: package change does that.

// UserAccess is what one user has at one moment, as the API describes it. The zero value is a user who does not exist. Entries
// that have ended or expired may stay in the lists, and count as absent.
type UserAccess struct {
	User   UserInfo         `json:"user"`
	Rooms  []RoomGrant      `json:"rooms,omitempty"`
	Grants []GrantInfo      `json:"grants,omitempty"`
	Tokens []LoginTokenInfo `json:"tokens,omitempty" doc:"the user's own login tokens"`
	Seen   Credentials      `json:"seen" doc:"the credentials of others that the user has made or seen, with any of their keys"`

	Workloads []WorkloadInfo `json:"workload_logins,omitempty" doc:"the user's own"`
}

// Credentials lists things that have a secret, without the secrets.
type Credentials struct {
	Keys    []UserInfo       `json:"keys,omitempty" doc:"the users whose key it is"`
	Tokens  []LoginTokenInfo `json:"tokens,omitempty"`
	Hooks   []HookInfo       `json:"hooks,omitempty" doc:"webhooks and read tokens"`
	Invites []InviteInfo     `json:"invites,omitempty"`

	// Workload logins and issuers have no secret, but whoever made them may have named a repository or keys of their own.
	Workloads []WorkloadInfo `json:"workload_logins,omitempty"`
	Issuers   []IssuerName   `json:"issuers,omitempty"`
}

// Consequences is what a change does to one user.
type Consequences struct {
	Grants []GrantDiff `json:"grants,omitempty" doc:"the grants that begin, change or end, sorted by account"`

	// One change can both widen and narrow. If in doubt, both are set.
	Widens  bool `json:"widens,omitempty" doc:"the user may do something new, or for longer"`
	Narrows bool `json:"narrows,omitempty" doc:"the user may do less, or not for as long"`

	// LosesAccess is set if the user could use the bus, and now cannot, or is a member whose last room or grant has gone.
	LosesAccess bool `json:"loses_access,omitempty"`

	// Ended lists the credentials that worked before the change and never work again, even if the change is undone. Each
	// token in it says why it has ended.
	Ended Credentials `json:"ended,omitzero" doc:"what the change ends permanently"`

	// Left lists the credentials in UserAccess.Seen that still work, and that give more than the user has after the
	// change, or will have after their expiry. It does not depend on the user's earlier rights, so a repeated revoke
	// lists the same credentials again.
	Left Credentials `json:"left,omitzero" doc:"what the user has made or seen, and still works"`

	// Expiring lists the credentials that work now, and will end permanently at an expiry of the user or of a grant
	// that the change sets or brings forward.
	Expiring Credentials `json:"expiring,omitzero" doc:"what will end with the new expiry of the user or of a grant"`

	// StillEnded lists the workload logins that have ended with an earlier grant for an account that the user now gets again.
	StillEnded []WorkloadInfo `json:"still_ended,omitempty" doc:"workload logins that ended with an earlier grant, and that the new one does not bring back"`

	// LeftIn lists the application accounts in which the user loses rights. What the user has set up there keeps running, whatever
	// their rights are now: streams with their schedules and republishing, and push consumers.
	LeftIn []AppAccount `json:"left_in,omitempty" doc:"accounts in which the user loses rights, and what they have set up goes on"`
}

// GrantDiff is the change of one user's access to one application account.
type GrantDiff struct {
	Account AppAccount `json:"app_account"`
	Before  *GrantInfo `json:"before,omitempty" doc:"absent if the grant begins"`
	After   *GrantInfo `json:"after,omitempty" doc:"absent if the grant ends"`

	// Added and Removed have the terms that come and go, one to an entry: "full", "subscribe-only", "allow publish orders.>",
	// the others of AccountRights.Terms, "at most 5 connections", "until 2027-01-02T15:04:05Z", "through a group",
	// "default" and "then subscribe-only".
	Added   []string `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`

	Widens  bool `json:"widens,omitempty"`
	Narrows bool `json:"narrows,omitempty"`
}

// ConsequencesOf returns the consequences of changing a user's access from before to after, at the time now. To predict a
// change, copy before and edit what the change names: User (for a rotation its SignPub), Rooms and Grants. Which tokens and
// credentials then end follows from that. after.Seen is not read, and after.Tokens only for tokens that are marked as ended.
//
// With a later time as now, the result says what differs then, such as what an expiry will have ended.
func ConsequencesOf(before, after UserAccess, now time.Time) Consequences {
	c := Consequences{Grants: diffGrants(before, after, now)}
	c.Widens = after.exceeds(before, now) || slices.ContainsFunc(c.Grants, func(d GrantDiff) bool { return d.Widens })
	c.Narrows = before.exceeds(after, now) || slices.ContainsFunc(c.Grants, func(d GrantDiff) bool { return d.Narrows })
	losesLastUse := before.hasUse(now) && !after.hasUse(now)
	c.LosesAccess = before.isActive(now) && (!after.isActive(now) || losesLastUse)

	step := userStep{before, after, now}
	if step.endsKey() {
		c.Ended.Keys = []UserInfo{before.User}
	}
	c.Ended.Tokens = step.endedTokens()
	c.Ended.Workloads = step.endedWorkloads()
	c.Ended.Hooks = selectWhere(before.Seen.Hooks, step.endsHook)
	c.Ended.Invites = selectWhere(before.Seen.Invites, step.endsInvite)
	c.Expiring = step.expiring()
	c.StillEnded = selectWhere(before.Workloads, step.leavesEnded)
	c.LeftIn = step.leftIn()
	c.Left.Hooks = selectWhere(before.Seen.Hooks, step.leavesHook)
	if !step.staysAdmin() {
		c.Left.Keys = selectWhere(before.Seen.Keys, func(u UserInfo) bool { return u.Status != Revoked }) // a suspended or expired key can work again
		c.Left.Tokens = selectWhere(before.Seen.Tokens, func(t LoginTokenInfo) bool { return t.Ended == "" && !isOver(t.ExpiresAt, now) })
		c.Left.Invites = selectWhere(before.Seen.Invites, func(i InviteInfo) bool { return step.isOpen(i) && !step.restsOnUser(i) })
		c.Left.Workloads = selectWhere(before.Seen.Workloads, step.leavesWorkload)
		c.Left.Issuers = before.Seen.Issuers
	}
	return c
}

func (a UserAccess) isActive(now time.Time) bool {
	return a.User.Status == Active && !isOver(a.User.ExpiresAt, now)
}

// hasUse reports whether the user has anything to do on the bus while they are active.
func (a UserAccess) hasUse(now time.Time) bool {
	return a.User.Role.MayInspect() || len(a.Rooms) > 0 || len(a.validGrants(now)) > 0
}

func (a UserAccess) room(id RoomID) (RoomGrant, bool) {
	i := slices.IndexFunc(a.Rooms, func(g RoomGrant) bool { return g.Room == id })
	if i < 0 {
		return RoomGrant{}, false
	}
	return a.Rooms[i], true
}

func (a UserAccess) validGrants(now time.Time) (valid []GrantInfo) {
	for _, g := range a.Grants {
		for g.Afterwards != nil && isOver(g.ExpiresAt, now) {
			g = *g.next()
		}
		if !g.Ended && !isOver(g.ExpiresAt, now) {
			valid = append(valid, g)
		}
	}
	return valid
}

// exceeds reports whether a allows something that other does not, apart from grants.
func (a UserAccess) exceeds(other UserAccess, now time.Time) bool {
	if a.User.Status == "" || a.User.Status == Revoked {
		return false
	}
	hasMoreInRoom := func(g RoomGrant) bool {
		old, ok := other.room(g.Room)
		return !ok || g.Role.Rank() > old.Role.Rank() || !old.Topics.Includes(g.Topics)
	}
	isOnlyActive := a.isActive(now) && !other.isActive(now)
	hasOnlyKey := !a.User.KeyDisabled && other.User.KeyDisabled
	escapesProvider := other.User.Kind().UsesSSO() && !a.User.Kind().UsesSSO()
	return isOnlyActive || hasOnlyKey || other.User.Status == Revoked || escapesProvider ||
		outlasts(a.User.FixedExpiry(), other.User.FixedExpiry()) || !other.User.Role.Includes(a.User.Role) || slices.ContainsFunc(a.Rooms, hasMoreInRoom)
}

// tokenEnd returns why t does not work at now, or "". It asks User.TokenEnd, which also decides each login, so that
// the two cannot disagree.
func (a UserAccess) tokenEnd(t LoginTokenInfo, now time.Time) TokenEnd {
	token := LoginToken{Account: t.Account, CreatedBy: t.CreatedBy, ExpiresAt: t.ExpiresAt, Ended: t.Ended}
	return a.record(now).TokenEnd(token, now)
}

func (a UserAccess) workloadEnd(w WorkloadInfo, now time.Time) TokenEnd {
	return a.record(now).WorkloadEnd(w.WorkloadLogin, now)
}

// record returns the part of the user's record on which the end of their login tokens and workload logins depends.
func (a UserAccess) record(now time.Time) User {
	var grants []AccountGrant
	for _, g := range a.validGrants(now) {
		grants = append(grants, AccountGrant{AccountAccess: g.AccountAccess})
	}
	u := User{Key: a.User.SignPub, Status: a.User.Status, ExpiresAt: a.User.ExpiresAt, Machine: a.User.Machine, KeyDisabled: a.User.KeyDisabled}
	return u.WithAccountGrants(grants)
}

// tokenExpiry returns the earliest of the expiries of t, of its user, and of their access to its account. nil means never.
func (a UserAccess) tokenExpiry(t LoginTokenInfo, now time.Time) *time.Time {
	return earlier(earlier(t.ExpiresAt, a.User.FixedExpiry()), a.accountExpiry(t.Account, now))
}

// accountExpiry returns when the last of the user's grants for an account ends. nil means never, or that they have none.
func (a UserAccess) accountExpiry(account AppAccount, now time.Time) (end *time.Time) {
	for _, g := range a.validGrants(now) {
		for g.Afterwards != nil {
			g = *g.next()
		}
		if g.Account == account && !g.Limited { // when limits expire, the group's grant goes on
			end = earlier(end, g.ExpiresAt)
		}
	}
	return end
}

// userStep is the input of ConsequencesOf.
type userStep struct {
	before, after UserAccess
	now           time.Time
}

func (s userStep) replacesKey() bool { return s.before.User.SignPub != s.after.User.SignPub }

func (s userStep) endsKey() bool {
	hadKey := s.before.User.Status != "" && s.before.User.Status != Revoked
	return hadKey && (s.replacesKey() || s.after.User.Status == Revoked)
}

// stays reports whether whoever had the user's key before the change keeps access, without an expiry. That is not so if the
// key is replaced, because the old key may have been stolen.
func (s userStep) stays() bool {
	return s.after.isActive(s.now) && s.after.User.FixedExpiry() == nil && !s.replacesKey()
}

func (s userStep) staysAdmin() bool { return s.stays() && s.after.User.Role == Admin }

func (s userStep) endedTokens() (ended []LoginTokenInfo) {
	for _, t := range s.before.Tokens {
		if s.before.tokenEnd(t, s.now) != "" {
			continue
		}
		if i := slices.IndexFunc(s.after.Tokens, func(next LoginTokenInfo) bool { return next.ID == t.ID }); i >= 0 {
			t.Ended = s.after.Tokens[i].Ended
		}
		if s.replacesKey() {
			t.Ended = TokenInterrupted
		}
		if t.Ended = s.after.tokenEnd(t, s.now); t.Ended != "" {
			ended = append(ended, t)
		}
	}
	return ended
}

func (s userStep) endedWorkloads() (ended []WorkloadInfo) {
	for _, w := range s.before.Workloads {
		if s.before.workloadEnd(w, s.now) != "" {
			continue
		}
		if i := slices.IndexFunc(s.after.Workloads, func(next WorkloadInfo) bool { return next.ID == w.ID }); i >= 0 {
			w.Ended = s.after.Workloads[i].Ended
		}
		if w.Ended = s.after.workloadEnd(w, s.now); w.Ended != "" {
			ended = append(ended, w)
		}
	}
	return ended
}

// leavesWorkload reports whether the workload login w, which the user has created, is left behind. The user's own login
// counts only if their key is replaced, because it keeps working with the new key.
func (s userStep) leavesWorkload(w WorkloadInfo) bool {
	isOwn := w.NKey == s.before.User.SignPub.NKey()
	return w.Ended == "" && (!isOwn || s.replacesKey())
}

// expiresSooner reports whether the user still has access, and the change has brought its end forward.
func (s userStep) expiresSooner() bool {
	return s.after.isActive(s.now) && outlasts(s.before.User.FixedExpiry(), s.after.User.FixedExpiry())
}

func (s userStep) expiring() Credentials {
	c := Credentials{
		Tokens:    selectWhere(s.before.Tokens, s.shortensToken),
		Workloads: selectWhere(s.before.Workloads, s.shortensWorkload),
	}
	if !s.expiresSooner() {
		return c
	}
	end := s.after.User.FixedExpiry()
	later := userStep{before: s.after, after: s.after, now: s.now}
	later.after.User.ExpiresAt = &s.now
	c.Hooks = selectWhere(s.before.Seen.Hooks, func(h HookInfo) bool { return later.endsHook(h) && outlasts(h.ExpiresAt, end) })
	c.Invites = selectWhere(s.before.Seen.Invites, func(i InviteInfo) bool { return later.endsInvite(i) && i.ExpiresAt.After(*end) })
	return c
}

// shortensToken reports whether t works before and after the change, but no longer for as long.
func (s userStep) shortensToken(t LoginTokenInfo) bool {
	goesOn := s.before.tokenEnd(t, s.now) == "" && s.after.tokenEnd(t, s.now) == "" && !s.replacesKey()
	return goesOn && outlasts(s.before.tokenExpiry(t, s.now), s.after.tokenExpiry(t, s.now))
}

// shortensWorkload is like shortensToken. Only the grant counts, because a workload login outlasts its machine's expiry.
func (s userStep) shortensWorkload(w WorkloadInfo) bool {
	goesOn := s.before.workloadEnd(w, s.now) == "" && s.after.workloadEnd(w, s.now) == ""
	return goesOn && outlasts(s.before.accountExpiry(w.Account, s.now), s.after.accountExpiry(w.Account, s.now))
}

// leavesEnded reports whether w has ended with a grant, and the change gives that account again.
func (s userStep) leavesEnded(w WorkloadInfo) bool {
	_, hadGrant := s.before.record(s.now).GrantFor(w.Account, s.now)
	_, hasGrant := s.after.record(s.now).GrantFor(w.Account, s.now)
	return !hadGrant && hasGrant && s.before.workloadEnd(w, s.now) == TokenGrantEnded
}

func (s userStep) leftIn() (accounts []AppAccount) {
	isRevoked := s.endsKey() && !s.replacesKey()
	isStopped := s.before.isActive(s.now) && !s.after.isActive(s.now)
	kept := s.after.validGrants(s.now)
	for _, g := range s.before.validGrants(s.now) {
		keepsRights := slices.ContainsFunc(kept, func(k GrantInfo) bool { return k.Account == g.Account && k.Includes(g.AccountRights) })
		losesRights := isRevoked || isStopped || s.expiresSooner() || !keepsRights
		if losesRights && g.Mode != AccountSubscribeOnly { // a user who cannot publish cannot have set anything up
			accounts = append(accounts, g.Account)
		}
	}
	return accounts
}

func (s userStep) isWorking(h HookInfo) bool { return !h.Stopped && !isOver(h.ExpiresAt, s.now) }

// endsHook reports whether h is a read token that stops, because the user can no longer read its whole room.
func (s userStep) endsHook(h HookInfo) bool {
	readsAll := func(a UserAccess) bool {
		g, isMember := a.room(h.Room)
		return a.isActive(s.now) && isMember && g.Topics == nil
	}
	return h.Reads && h.SeenThrough == "" && s.isWorking(h) && readsAll(s.before) && !readsAll(s.after)
}

// leavesHook reports whether the hook h still gives access that the user loses. A read token ends when the user loses the room,
// but keeps working when their key is replaced.
func (s userStep) leavesHook(h HookInfo) bool {
	if h.SeenThrough != "" {
		return s.isWorking(h) && !s.staysAdmin()
	}
	if h.Reads {
		return s.isWorking(h) && s.replacesKey() && !s.endsHook(h)
	}
	g, _ := s.after.room(h.Room)
	keepsWriting := s.stays() && g.Role.MayPublish()
	return s.isWorking(h) && !s.staysAdmin() && !keepsWriting
}

func (s userStep) isOpen(i InviteInfo) bool {
	return i.Status == InviteOpen && i.Dead == "" && s.now.Before(i.ExpiresAt)
}

// restsOnUser reports whether invite i depends on the user's rights. A reusable invite that another admin has taken
// over does not, although it still has the token that the user knows.
func (s userStep) restsOnUser(i InviteInfo) bool { return i.CreatedBy == s.before.User.SignPub.NKey() }

func (s userStep) endsInvite(i InviteInfo) bool {
	mayInvite := func(a UserAccess) bool { return a.isActive(s.now) && a.User.Role == Admin }
	return s.isOpen(i) && s.restsOnUser(i) && mayInvite(s.before) && (!mayInvite(s.after) || s.replacesKey())
}

func diffGrants(before, after UserAccess, now time.Time) (diffs []GrantDiff) {
	byAccount := map[AppAccount]GrantDiff{}
	for _, g := range before.validGrants(now) {
		byAccount[g.Account] = GrantDiff{Before: &g}
	}
	for _, g := range after.validGrants(now) {
		byAccount[g.Account] = GrantDiff{Before: byAccount[g.Account].Before, After: &g}
	}
	for account, d := range byAccount {
		had, has := grantTerms(d.Before), grantTerms(d.After)
		d.Account = account
		d.Added = selectWhere(has, func(term string) bool { return !slices.Contains(had, term) })
		d.Removed = selectWhere(had, func(term string) bool { return !slices.Contains(has, term) })
		if d.Before != nil && d.After != nil {
			d.Removed = append(d.Removed, d.Before.implicitLossTerms(d.After.AccountRights)...)
			d.Added = append(d.Added, d.After.implicitLossTerms(d.Before.AccountRights)...)
		}
		d.Widens = grantExceeds(d.After, d.Before)
		d.Narrows = grantExceeds(d.Before, d.After)
		if d.Widens || d.Narrows || len(d.Added)+len(d.Removed) > 0 {
			diffs = append(diffs, d)
		}
	}
	slices.SortFunc(diffs, func(a, b GrantDiff) int { return cmp.Compare(a.Account, b.Account) })
	return diffs
}

// grantExceeds reports whether g allows something that other does not. nil is no grant.
func grantExceeds(g, other *GrantInfo) bool {
	if g == nil || other == nil {
		return g != nil
	}
	outlastsGroup := endsWithGroup(other) && !endsWithGroup(g)
	switch {
	case !other.Includes(g.AccountRights) || !other.MaxConnections.Includes(g.MaxConnections) || outlastsGroup:
		return true
	case outlasts(g.ExpiresAt, other.ExpiresAt):
		return grantExceeds(g, other.next())
	case outlasts(other.ExpiresAt, g.ExpiresAt):
		return grantExceeds(g.next(), other)
	}
	return grantExceeds(g.next(), other.next())
}

// next returns what the user has when g has expired, or nil.
func (g GrantInfo) next() *GrantInfo {
	later := g.Afterwards
	if later == nil {
		return nil
	}
	g.AccountRights = later.AccountRights
	g.MaxConnections = later.MaxConnections
	g.ExpiresAt = later.ExpiresAt
	g.Limited = later.Limited
	g.Afterwards = later.Afterwards
	if later.ByGroup {
		g.GrantedBy = SSOActor
	}
	return &g
}

func endsWithGroup(g *GrantInfo) bool { return g.GrantedBy == SSOActor }

// grantTerms returns all that g says, in the words of GrantDiff.Added. g may be nil.
func grantTerms(g *GrantInfo) (terms []string) {
	if g == nil {
		return nil
	}
	add := func(applies bool, term string) {
		if applies && !slices.Contains(terms, term) {
			terms = append(terms, term)
		}
	}
	for _, term := range g.Terms() {
		add(true, term)
	}
	add(g.MaxConnections != 0, g.MaxConnections.String())
	if g.ExpiresAt != nil {
		add(true, "until "+g.ExpiresAt.UTC().Format(time.RFC3339))
	}
	add(endsWithGroup(g), "through a group")
	add(g.Default, "default")
	if g.Afterwards != nil {
		add(true, "then "+g.Afterwards.String())
	}
	return terms
}

// isOver reports whether an expiry has passed. nil means never.
func isOver(expiry *time.Time, now time.Time) bool { return expiry != nil && !now.Before(*expiry) }

// outlasts reports whether the expiry a is later than b. nil means never.
func outlasts(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

func earlier(a, b *time.Time) *time.Time {
	if outlasts(a, b) {
		return b
	}
	return a
}

// selectWhere returns the entries of list that keep accepts, or nil.
func selectWhere[T any](list []T, keep func(T) bool) (kept []T) {
	for _, entry := range list {
		if keep(entry) {
			kept = append(kept, entry)
		}
	}
	return kept
}
