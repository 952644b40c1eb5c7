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

// userSnapshot is the access that one user has at one point of a plan.
type holdings struct {
	bus.UserAccess // its Rooms are derived from memberships
	seats          map[bus.RoomID]seat
	newSSO         *bus.SSOSettings // nil until a step has changed the settings of single sign-on
}

// activeMembership is a membership that is in effect, as opposed to an invitation or an entry in a file.
type seat struct {
	membership
	isByGroup bool // a single sign-on group gives the membership
}

func seatOf(m bus.MemberInfo) seat {
	s := seat{membershipOf(m), m.ByGroup}
	s.through = m.Through
	return s
}

// permanentRole returns the role that stays once a temporary role has expired. Unlike membership.permanentRole, it also
// does so if through is set: an entry in a file has either through or afterwards, but an active membership can have
// both.
func (s seat) permanentRole() bus.RoomRole {
	if s.until != nil {
		return s.afterwards
	}
	return s.role
}

// edited returns a copy of the snapshot with edit applied, and without the roles that end as a result.
func (h holdings) edited(edit func(*holdings)) holdings {
	next := h
	next.Grants = slices.Clone(h.Grants)
	next.seats = map[bus.RoomID]seat{}
	maps.Copy(next.seats, h.seats)
	edit(&next)

	// A role that was granted automatically to members of another room (grant_to) ends if the user leaves that room, or
	// becomes limited to some topics there. The user falls back to their permanent role, if any.
	for roomID, m := range next.seats {
		_, wasInSource := h.seats[m.through]
		source, isInSource := next.seats[m.through]
		if wasInSource && (!isInSource || source.topics != nil) {
			next.setSeat(roomID, seat{membership{role: m.afterwards, topics: m.topics}, m.isByGroup})
		}
	}

	next.Rooms = next.roomGrants()
	return next
}

// setMembership replaces the user's membership in a room, or ends it if s has no role. It drops publish patterns that
// the role doesn't allow.
func (h *holdings) setSeat(roomID bus.RoomID, s seat) {
	if s.role == "" {
		delete(h.seats, roomID)
		return
	}
	if s.topics != nil && !s.role.MayPublish() {
		s.topics = &bus.TopicPermissions{Subscribe: s.topics.Subscribe}
	}
	h.seats[roomID] = s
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

// initialSnapshot returns the access that a user has before the plan. It is zero for a user who does not exist yet.
func (p *planner) holdingsOf(username bus.Handle) holdings {
	if p.initialHoldings == nil {
		p.initialHoldings = p.indexHoldings()
	}
	if have := p.initialHoldings[username]; have != nil {
		return *have
	}
	return holdings{}
}

// buildInitialSnapshots returns the access that each existing user has before the plan: their rooms, grants and tokens,
// and the credentials of others that they created or have seen.
func (p *planner) indexHoldings() map[bus.Handle]*holdings {
	snapshots := map[bus.Handle]*holdings{}
	for username, u := range p.existingUsers {
		snapshots[username] = &holdings{UserAccess: bus.UserAccess{User: u}, seats: map[bus.RoomID]seat{}}
	}

	// These lookups return a throwaway snapshot for a revoked user or an operator, so that callers needn't check.
	byUsername := func(username bus.Handle) *holdings {
		if snapshots[username] == nil {
			return &holdings{seats: map[bus.RoomID]seat{}}
		}
		return snapshots[username]
	}
	byNKey := func(nkey string) *holdings {
		k, err := bus.ParseUserKey(nkey)
		if err != nil {
			return byUsername("")
		}
		return byUsername(p.handlesByKey[k])
	}
	addUnreadRoom := func(snapshot *holdings, id bus.RoomID) { // no step changes this room, so any role will do
		if _, isKnown := snapshot.seats[id]; !isKnown {
			snapshot.seats[id] = seat{membership: membership{role: bus.Reader}}
		}
	}

	// Add the memberships.
	for _, r := range p.Rooms {
		for _, m := range slices.Concat(r.Members, p.RelatedMembers[r.Room]) {
			if m.Status == bus.Present && !m.Kind().IsHook() && m.UserStatus != bus.Revoked {
				byUsername(m.Handle).seats[r.Room] = seatOf(m)
			}
		}
	}
	for username, ids := range p.OtherRooms {
		for _, id := range ids {
			addUnreadRoom(byUsername(username), id)
		}
	}

	// Add the grants and credentials. Whoever created a credential for somebody else has seen it.
	for _, g := range p.Grants {
		byUsername(g.Handle).Grants = append(byUsername(g.Handle).Grants, g)
	}
	for _, t := range p.Tokens {
		holder, creator := byNKey(t.NKey), byNKey(t.CreatedBy)
		holder.Tokens = append(holder.Tokens, t)
		if creator != holder {
			creator.Seen.Tokens = append(creator.Seen.Tokens, t)
		}
	}
	p.indexWorkloads(byNKey)
	for _, i := range p.Invites {
		creator := byNKey(i.CreatedBy)
		creator.Seen.Invites = append(creator.Seen.Invites, i)
	}
	for _, hook := range p.Hooks {
		if len(hook.Secrets) == 0 {
			continue
		}
		creator := byNKey(hook.Secrets[0].SeenBy) // an older secret ends within the hour
		creator.Seen.Hooks = append(creator.Seen.Hooks, hook)
		if hook.Reads && !hook.Stopped { // a read token works only while its creator is in the room
			addUnreadRoom(creator, hook.Room)
		}
	}

	for username, snapshot := range snapshots {
		snapshot.Rooms = snapshot.roomGrants()
		snapshot.Seen.Keys = p.SeenKeys[username]
	}
	return snapshots
}

// consequencesOf returns what edit alone would do to a user, ignoring the rest of the plan.
func (p *planner) consequencesOf(username bus.Handle, edit func(*holdings)) bus.Consequences {
	have := p.holdingsOf(username)
	return bus.ConsequencesOf(have.UserAccess, have.edited(edit).UserAccess, p.Now)
}

// recordEffect records how the last step changes each of these users, so that computeStepEffects can simulate it.
func (p *planner) predict(edit func(*holdings), users ...bus.Handle) {
	p.lastStep().edit = edit
	p.lastStep().users = users
}

// recordEffectOn is like recordEffect, for a step whose description names the user. subject is what the step changes,
// such as "room ops".
func (p *planner) predictFor(username bus.Handle, subject string, edit func(*holdings)) {
	p.predict(edit, username)
	p.lastStep().subject = subject
}

// currentSnapshot returns the access that a user has after the steps that computeStepEffects has simulated so far.
func (p *planner) currentHoldings(username bus.Handle) holdings {
	if have, isChanged := p.changedHoldings[username]; isChanged {
		return have
	}
	return p.holdingsOf(username)
}

// computeStepEffects simulates the steps, which must be in their final order. It records what each step does to each
// user, and checks that the caller may perform the step.
func (p *planner) forecast() {
	for i := range p.steps {
		step := &p.steps[i]
		checker := p.newPermit()
		if len(step.users) == 0 {
			checker.check(step, holdings{}, holdings{})
		}

		for _, username := range step.users {
			before := p.currentHoldings(username)
			after := before.edited(step.edit)
			checker.check(step, before, after)
			effect := effectOf(before, after, p.Now)
			effect.keepsLogin = p.hasAccess(after.User)
			effect.Left = knownCredentialsToShow(before, after, effect)
			p.changedHoldings[username] = withoutEnded(after, effect.Ended)
			p.isNarrowed[username] = p.isNarrowed[username] || effect.Narrows
			step.addEffect(effect)
		}
	}

	// A user who moves to another room lacks access only between two steps. So report the loss of a user's last room or
	// grant only if it still holds at the end of the plan.
	for _, step := range p.steps {
		for i, e := range step.Effects {
			if e.LosesAccess && e.keepsLogin {
				final := bus.ConsequencesOf(p.holdingsOf(e.User).UserAccess, p.changedHoldings[e.User].UserAccess, p.Now)
				step.Effects[i].LosesAccess = final.LosesAccess && p.hasAccess(p.changedHoldings[e.User].User)
			}
		}
	}
}

// effectOf returns the difference between two snapshots of a user: the general consequences, and the changes of role
// and memberships.
func effectOf(before, after holdings, now time.Time) Effect {
	effect := Effect{User: after.User.Handle, Consequences: bus.ConsequencesOf(before.UserAccess, after.UserAccess, now)}
	if before.User.Role != "" && before.User.Role != after.User.Role {
		effect.Role = &RoleDiff{before.User.Role, after.User.Role}
	}

	var changedRooms []bus.RoomID
	for id, s := range before.seats {
		if s != after.seats[id] {
			changedRooms = append(changedRooms, id)
		}
	}
	for id := range after.seats {
		if _, had := before.seats[id]; !had {
			changedRooms = append(changedRooms, id)
		}
	}
	slices.Sort(changedRooms)

	for _, id := range changedRooms {
		oldMembership, newMembership := before.seats[id], after.seats[id]
		diff := RoomDiff{Room: id, Before: oldMembership.String(), After: newMembership.String()}
		diff.Added, diff.Removed = diffTerms(oldMembership.terms(), newMembership.terms())
		if len(diff.Added)+len(diff.Removed) > 0 {
			effect.Rooms = append(effect.Rooms, diff)
		}
	}
	return effect
}

// attributes lists the parts of the membership in words, such as its role and each topic pattern, so that two
// memberships can be compared. It returns nil for a non-member.
func (s seat) terms() (terms []string) {
	if s.role == "" {
		return nil
	}

	withoutTopics := s.membership
	withoutTopics.topics = nil
	terms = append(terms, withoutTopics.String())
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

// knownCredentialsToShow picks the credentials to show with a step from e.Left, those that the user knows and that stay
// valid. e.Left describes a state rather than a change, so in full it would be repeated with each of the user's steps.
func knownCredentialsToShow(before, after holdings, e Effect) bus.Credentials {
	losesAdminRole := before.User.Role == bus.Admin && after.User.Role != bus.Admin
	expiresSooner := endsBefore(after.User.FixedExpiry(), before.User.FixedExpiry())
	switch {
	case !e.Narrows:
		return bus.Credentials{}
	case !e.keepsLogin, losesAdminRole, expiresSooner:
		return e.Left
	}

	// For any smaller loss of access, show only the hooks in the rooms that it changes.
	var shown bus.Credentials
	for _, hook := range e.Left.Hooks {
		if slices.ContainsFunc(e.Rooms, func(d RoomDiff) bool { return d.Room == hook.Room }) {
			shown.Hooks = append(shown.Hooks, hook)
		}
	}
	return shown
}

// withoutEnded returns snapshot without the credentials that have ended, so that no later step brings them back or ends
// them again.
func withoutEnded(snapshot holdings, ended bus.Credentials) holdings {
	snapshot.Tokens = slices.DeleteFunc(slices.Clone(snapshot.Tokens), func(t bus.LoginTokenInfo) bool {
		return slices.ContainsFunc(ended.Tokens, func(gone bus.LoginTokenInfo) bool { return gone.ID == t.ID })
	})
	for _, w := range ended.Workloads {
		snapshot.removeWorkload(w.Name)
	}

	snapshot.Seen.Hooks = slices.DeleteFunc(slices.Clone(snapshot.Seen.Hooks), func(hook bus.HookInfo) bool {
		return slices.ContainsFunc(ended.Hooks, func(gone bus.HookInfo) bool { return gone.Handle == hook.Handle })
	})
	snapshot.Seen.Invites = slices.DeleteFunc(slices.Clone(snapshot.Seen.Invites), func(i bus.InviteInfo) bool {
		return slices.ContainsFunc(ended.Invites, func(gone bus.InviteInfo) bool { return gone.ID == i.ID })
	})
	return snapshot
}

// addEffect adds e to the step, unless e changes nothing. It also marks the step as irreversible if e ends a
// credential, and as a change if e alters an existing membership in the step's room.
func (s *Step) addEffect(e Effect) {
	endsCredentials := countCredentials(e.Ended) > 0
	hasDiff := e.Role != nil || len(e.Rooms)+len(e.Grants) > 0
	if endsCredentials || hasDiff || e.Widens || e.Narrows {
		s.Effects = append(s.Effects, e)
	}

	s.Irreversible = s.Irreversible || endsCredentials
	changesRoom := func(d RoomDiff) bool { return s.subject == "room "+string(d.Room) && d.Before != "" && d.After != "" }
	s.Changes = s.Changes || slices.ContainsFunc(e.Rooms, changesRoom)
}

func countCredentials(c bus.Credentials) int {
	return len(c.Keys) + len(c.Tokens) + len(c.Hooks) + len(c.Invites) + len(c.Workloads)
}
