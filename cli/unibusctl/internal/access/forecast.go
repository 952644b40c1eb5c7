package access

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file finds what the steps of a plan do to users. It applies the steps, in the order in which they will run,
// to a copy of each user's access, and asks bus.ConsequencesOf what follows. The order matters: a token ends with
// its grant, even if a later step restores that grant.

// Effect is what one step does to one user.
type Effect struct {
	User  bus.Handle `json:"user"`
	Role  *RoleDiff  `json:"role,omitempty"`
	Rooms []RoomDiff `json:"rooms,omitempty"`
	bus.Consequences

	keepsLogin bool // the user is neither suspended, revoked nor expired after the step
}

// RoleDiff is the change of a user's role on the bus.
type RoleDiff struct {
	Before bus.Role `json:"before"`
	After  bus.Role `json:"after"`
}

// RoomDiff is the change of one membership. Before and After are as in an access file, and empty for none.
type RoomDiff struct {
	Room   bus.RoomID `json:"room"`
	Before string     `json:"before,omitempty"`
	After  string     `json:"after,omitempty"`

	// Added and Removed have the terms that come and go, such as "writer" and "subscribe cmd.>".
	Added   []string `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
}

// holdings is what one user has at one point of a plan.
type holdings struct {
	bus.UserAccess // its Rooms follow from seats
	seats          map[bus.RoomID]seat
	newSSO         *bus.SSOSettings // nil until a step has changed the settings of single sign-on
}

// seat is a present membership.
type seat struct {
	membership
	isByGroup bool
}

func seatOf(m bus.MemberInfo) seat {
	s := seat{membershipOf(m), m.ByGroup}
	s.through = m.Through
	return s
}

// permanentRole returns the role that stays once a temporary role has expired. Unlike membership.permanentRole, it also does
// so for a seat with through set: an entry in a file has either through or afterwards, but a seat can have both.
func (s seat) permanentRole() bus.RoomRole {
	if s.until != nil {
		return s.afterwards
	}
	return s.role
}

// edited returns a copy of h after edit, without the memberships that end because of the edit.
func (h holdings) edited(edit func(*holdings)) holdings {
	next := h
	next.Grants = slices.Clone(h.Grants)
	next.seats = map[bus.RoomID]seat{}
	maps.Copy(next.seats, h.seats)
	edit(&next)
	for id, s := range next.seats {
		_, hadTrusted := h.seats[s.through]
		trusted, hasTrusted := next.seats[s.through]
		if hadTrusted && (!hasTrusted || trusted.topics != nil) { // grant_to admits only members without topic limits
			next.setSeat(id, seat{membership{role: s.afterwards, topics: s.topics}, s.isByGroup})
		}
	}
	next.Rooms = next.roomGrants()
	return next
}

// setSeat replaces a membership. If s has no role, the membership ends.
func (h *holdings) setSeat(id bus.RoomID, s seat) {
	if s.role == "" {
		delete(h.seats, id)
		return
	}
	if s.topics != nil && !s.role.MayPublish() {
		s.topics = &bus.TopicPermissions{Subscribe: s.topics.Subscribe}
	}
	h.seats[id] = s
}

func (h holdings) roomGrants() (rooms []bus.RoomGrant) {
	for id, s := range h.seats {
		rooms = append(rooms, bus.RoomGrant{Room: id, Role: s.role, Topics: s.topics})
	}
	return rooms
}

func (h *holdings) removeGrant(account bus.AppAccount) {
	h.Grants = slices.DeleteFunc(h.Grants, func(g bus.GrantInfo) bool { return g.Account == account })
}

func (h *holdings) setGrant(g bus.GrantInfo) {
	h.removeGrant(g.Account)
	h.Grants = append(h.Grants, g)
}

func (h *holdings) setDefaultAccount(account bus.AppAccount) {
	h.User.DefaultAccount = account
	for i, g := range h.Grants {
		h.Grants[i].Default = g.Account == account
	}
}

// holdingsOf returns what user h has before the plan. It is zero for a user who does not exist yet.
func (p *planner) holdingsOf(h bus.Handle) holdings {
	if p.initialHoldings == nil {
		p.initialHoldings = p.indexHoldings()
	}
	if have := p.initialHoldings[h]; have != nil {
		return *have
	}
	return holdings{}
}

func (p *planner) indexHoldings() map[bus.Handle]*holdings {
	all := map[bus.Handle]*holdings{}
	for h, u := range p.existingUsers {
		all[h] = &holdings{UserAccess: bus.UserAccess{User: u}, seats: map[bus.RoomID]seat{}}
	}
	of := func(h bus.Handle) *holdings {
		if all[h] == nil { // a revoked user, or an operator
			return &holdings{seats: map[bus.RoomID]seat{}}
		}
		return all[h]
	}
	ofKey := func(nkey string) *holdings {
		k, err := bus.ParseUserKey(nkey)
		if err != nil {
			return of("")
		}
		return of(p.handlesByKey[k])
	}
	addUnreadRoom := func(h *holdings, id bus.RoomID) { // no step changes this room, so any role will do
		if _, isKnown := h.seats[id]; !isKnown {
			h.seats[id] = seat{membership: membership{role: bus.Reader}}
		}
	}
	for _, r := range p.Rooms {
		for _, m := range slices.Concat(r.Members, p.RelatedMembers[r.Room]) {
			if m.Status == bus.Present && !m.Kind().IsHook() && m.UserStatus != bus.Revoked {
				of(m.Handle).seats[r.Room] = seatOf(m)
			}
		}
	}
	for h, ids := range p.OtherRooms {
		for _, id := range ids {
			addUnreadRoom(of(h), id)
		}
	}
	for _, g := range p.Grants {
		of(g.Handle).Grants = append(of(g.Handle).Grants, g)
	}
	for _, t := range p.Tokens {
		holder, creator := ofKey(t.NKey), ofKey(t.CreatedBy)
		holder.Tokens = append(holder.Tokens, t)
		if creator != holder {
			creator.Seen.Tokens = append(creator.Seen.Tokens, t)
		}
	}
	p.indexWorkloads(ofKey)
	for _, i := range p.Invites {
		creator := ofKey(i.CreatedBy)
		creator.Seen.Invites = append(creator.Seen.Invites, i)
	}
	for _, hook := range p.Hooks {
		if len(hook.Secrets) == 0 {
			continue
		}
		creator := ofKey(hook.Secrets[0].SeenBy) // an older secret ends within the hour
		creator.Seen.Hooks = append(creator.Seen.Hooks, hook)
		if hook.Reads && !hook.Stopped { // a read token works only while its creator is in the room
			addUnreadRoom(creator, hook.Room)
		}
	}
	for handle, h := range all {
		h.Rooms = h.roomGrants()
		h.Seen.Keys = p.SeenKeys[handle]
	}
	return all
}

// consequencesOf returns what edit alone would do to user h.
func (p *planner) consequencesOf(h bus.Handle, edit func(*holdings)) bus.Consequences {
	have := p.holdingsOf(h)
	return bus.ConsequencesOf(have.UserAccess, have.edited(edit).UserAccess, p.Now)
}

// predict records what the last step does to each of these users.
func (p *planner) predict(edit func(*holdings), users ...bus.Handle) {
	p.lastStep().edit = edit
	p.lastStep().users = users
}

// predictFor is like predict, for a step whose description names the user h. subject is what the step changes, such as "room ops".
func (p *planner) predictFor(h bus.Handle, subject string, edit func(*holdings)) {
	p.predict(edit, h)
	p.lastStep().subject = subject
}

// currentHoldings returns what user h has after the steps that forecast has processed so far.
func (p *planner) currentHoldings(h bus.Handle) holdings {
	if have, isChanged := p.changedHoldings[h]; isChanged {
		return have
	}
	return p.holdingsOf(h)
}

// forecast goes through the steps, which must be in their final order. It adds their effects, and checks that the caller may make
// each of them.
func (p *planner) forecast() {
	for i := range p.steps {
		step := &p.steps[i]
		permit := p.newPermit()
		if len(step.users) == 0 {
			permit.check(step, holdings{}, holdings{})
		}
		for _, h := range step.users {
			before := p.currentHoldings(h)
			after := before.edited(step.edit)
			permit.check(step, before, after)
			effect := effectOf(before, after, p.Now)
			effect.keepsLogin = p.hasAccess(after.User)
			effect.Left = newlyLeft(before, after, effect)
			p.changedHoldings[h] = withoutEnded(after, effect.Ended)
			p.isNarrowed[h] = p.isNarrowed[h] || effect.Narrows
			step.addEffect(effect)
		}
	}
	for _, step := range p.steps {
		for i, e := range step.Effects {
			if e.LosesAccess && e.keepsLogin { // a user who moves to another room lacks access only between two steps
				final := bus.ConsequencesOf(p.holdingsOf(e.User).UserAccess, p.changedHoldings[e.User].UserAccess, p.Now)
				step.Effects[i].LosesAccess = final.LosesAccess && p.hasAccess(p.changedHoldings[e.User].User)
			}
		}
	}
}

func effectOf(before, after holdings, now time.Time) Effect {
	e := Effect{User: after.User.Handle, Consequences: bus.ConsequencesOf(before.UserAccess, after.UserAccess, now)}
	if before.User.Role != "" && before.User.Role != after.User.Role {
		e.Role = &RoleDiff{before.User.Role, after.User.Role}
	}
	var changed []bus.RoomID
	for id, s := range before.seats {
		if s != after.seats[id] {
			changed = append(changed, id)
		}
	}
	for id := range after.seats {
		if _, had := before.seats[id]; !had {
			changed = append(changed, id)
		}
	}
	slices.Sort(changed)
	for _, id := range changed {
		was, is := before.seats[id], after.seats[id]
		d := RoomDiff{Room: id, Before: was.String(), After: is.String()}
		d.Added, d.Removed = diffTerms(was.terms(), is.terms())
		if len(d.Added)+len(d.Removed) > 0 {
			e.Rooms = append(e.Rooms, d)
		}
	}
	return e
}

// terms lists the terms of the membership, such as its role and each topic pattern.
func (s seat) terms() (terms []string) {
	if s.role == "" {
		return nil
	}
	roles := s.membership
	roles.topics = nil
	terms = append(terms, roles.String())
	if s.isByGroup {
		terms = append(terms, "through a group")
	}
	if s.topics == nil {
		return append(terms, "all topics")
	}
	for _, pattern := range s.topics.Subscribe {
		terms = append(terms, "subscribe "+pattern)
	}
	for _, pattern := range s.topics.Publish {
		terms = append(terms, "publish "+pattern)
	}
	return terms
}

func diffTerms(before, after []string) (added, removed []string) {
	without := func(all, others []string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(term string) bool { return slices.Contains(others, term) })
	}
	return without(after, before), without(before, after)
}

// newlyLeft returns the part of e.Left that is worth showing with this step. That is all of it if the step ends or shortens the user's
// login or ends their admin role, and otherwise only the hooks in the rooms that the step changes. e.Left describes a state, so in
// full it would be repeated with each step of the user.
func newlyLeft(before, after holdings, e Effect) bus.Credentials {
	endsAdmin := before.User.Role == bus.Admin && after.User.Role != bus.Admin
	endsSooner := endsBefore(after.User.FixedExpiry(), before.User.FixedExpiry())
	switch {
	case !e.Narrows:
		return bus.Credentials{}
	case !e.keepsLogin, endsAdmin, endsSooner:
		return e.Left
	}
	var left bus.Credentials
	for _, hook := range e.Left.Hooks {
		if slices.ContainsFunc(e.Rooms, func(d RoomDiff) bool { return d.Room == hook.Room }) {
			left.Hooks = append(left.Hooks, hook)
		}
	}
	return left
}

// withoutEnded returns h without the credentials that have ended, so that no later step brings them back or ends them again.
func withoutEnded(h holdings, ended bus.Credentials) holdings {
	h.Tokens = slices.DeleteFunc(slices.Clone(h.Tokens), func(t bus.LoginTokenInfo) bool {
		return slices.ContainsFunc(ended.Tokens, func(gone bus.LoginTokenInfo) bool { return gone.ID == t.ID })
	})
	for _, w := range ended.Workloads {
		h.removeWorkload(w.Name)
	}
	h.Seen.Hooks = slices.DeleteFunc(slices.Clone(h.Seen.Hooks), func(hook bus.HookInfo) bool {
		return slices.ContainsFunc(ended.Hooks, func(gone bus.HookInfo) bool { return gone.Handle == hook.Handle })
	})
	h.Seen.Invites = slices.DeleteFunc(slices.Clone(h.Seen.Invites), func(i bus.InviteInfo) bool {
		return slices.ContainsFunc(ended.Invites, func(gone bus.InviteInfo) bool { return gone.ID == i.ID })
	})
	return h
}

// addEffect adds e to the step, unless it changes nothing.
func (s *Step) addEffect(e Effect) {
	ends := countCredentials(e.Ended) > 0
	hasDiff := e.Role != nil || len(e.Rooms)+len(e.Grants) > 0
	if ends || hasDiff || e.Widens || e.Narrows {
		s.Effects = append(s.Effects, e)
	}
	s.Irreversible = s.Irreversible || ends
	changesRoom := func(d RoomDiff) bool { return s.subject == "room "+string(d.Room) && d.Before != "" && d.After != "" }
	s.Changes = s.Changes || slices.ContainsFunc(e.Rooms, changesRoom)
}

func countCredentials(c bus.Credentials) int {
	return len(c.Keys) + len(c.Tokens) + len(c.Hooks) + len(c.Invites) + len(c.Workloads)
}
