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
	Role  *RoleDiff  `json:"role,omitempty" doc:"The user's old and new role in the cluster."`
	Rooms []RoomDiff `json:"rooms,omitempty" doc:"How the user's access to each room changes."`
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
	Added   []string `json:"added,omitempty" doc:"The permissions that are added, as phrases such as 'writer' or 'subscribe cmd.>'."`
	Removed []string `json:"removed,omitempty"`
}

// userSnapshot is the access that one user has at one point of a plan.
type userSnapshot struct {
	bus.UserAccess // its Rooms are derived from memberships
	memberships    map[bus.RoomID]activeMembership
	newSSO         *bus.SSOSettings // nil until a step has changed the settings of single sign-on
}

// activeMembership is a membership that is in effect, as opposed to an invitation or an entry in a file.
type activeMembership struct {
	membership
	isByGroup bool // a single sign-on group gives the membership
}

func activeMembershipOf(m bus.MemberInfo) activeMembership {
	s := activeMembership{membershipOf(m), m.ByGroup}
	s.through = m.Through
	return s
}

// permanentRole returns the role that stays once a temporary role has expired. Unlike membership.permanentRole, it also
// does so if through is set: an entry in a file has either through or afterwards, but an active membership can have
// both.
func (m activeMembership) permanentRole() bus.RoomRole {
	if m.until != nil {
		return m.afterwards
	}
	return m.role
}

// edited returns a copy of the snapshot with edit applied, and without the roles that end as a result.
func (u userSnapshot) edited(edit func(*userSnapshot)) userSnapshot {
	next := u
	next.Grants = slices.Clone(u.Grants)
	next.memberships = map[bus.RoomID]activeMembership{}
	maps.Copy(next.memberships, u.memberships)
	edit(&next)

	// A role that was granted automatically to members of another room (m.through, set with grant_to) ends if the user
	// leaves that room, or becomes limited to some topics there. The user falls back to their permanent role
	// (m.afterwards), if any.
	for roomID, m := range next.memberships {
		_, wasInSource := u.memberships[m.through]
		source, isInSource := next.memberships[m.through]
		if wasInSource && (!isInSource || source.topics != nil) {
			next.setMembership(roomID, activeMembership{membership{role: m.afterwards, topics: m.topics}, m.isByGroup})
		}
	}

	next.Rooms = next.roomGrants()
	return next
}

// setMembership replaces the user's membership in a room, or ends it if updated has no role. It drops publish patterns
// that the role doesn't allow.
func (u *userSnapshot) setMembership(roomID bus.RoomID, updated activeMembership) {
	if updated.role == "" {
		delete(u.memberships, roomID)
		return
	}
	updated.topics = topicsFor(updated.role, updated.topics)
	u.memberships[roomID] = updated
}

// topicsFor returns topics without the publish patterns if role may not publish.
func topicsFor(role bus.RoomRole, topics *bus.TopicPermissions) *bus.TopicPermissions {
	if topics == nil || role.MayPublish() {
		return topics
	}
	return &bus.TopicPermissions{Subscribe: topics.Subscribe}
}

func (u userSnapshot) roomGrants() (rooms []bus.RoomGrant) {
	for id, s := range u.memberships {
		rooms = append(rooms, bus.RoomGrant{Room: id, Role: s.role, Topics: s.topics})
	}
	return rooms
}

func (u *userSnapshot) removeGrant(account bus.AppAccount) {
	u.Grants = slices.DeleteFunc(u.Grants, func(g bus.GrantInfo) bool { return g.Account == account })
}

func (u *userSnapshot) setGrant(g bus.GrantInfo) {
	u.removeGrant(g.Account)
	u.Grants = append(u.Grants, g)
}

func (u *userSnapshot) setDefaultAccount(account bus.AppAccount) {
	u.User.DefaultAccount = account
	for i, g := range u.Grants {
		u.Grants[i].Default = g.Account == account
	}
}

// initialSnapshot returns the access that a user has before the plan. It is zero for a user who does not exist yet.
func (p *planner) initialSnapshot(username bus.Handle) userSnapshot {
	if p.initialSnapshots == nil {
		p.initialSnapshots = p.buildInitialSnapshots()
	}
	if have := p.initialSnapshots[username]; have != nil {
		return *have
	}
	return userSnapshot{}
}

// buildInitialSnapshots describes each existing user's access before the plan, as the starting point for simulating its
// steps. A snapshot has the user's own rooms, grants and tokens. Under Seen, it also lists other credentials that the
// user has created or seen, and so could still use after losing their own access.
func (p *planner) buildInitialSnapshots() map[bus.Handle]*userSnapshot {
	snapshots := map[bus.Handle]*userSnapshot{}
	for username, u := range p.existingUsers {
		snapshots[username] = &userSnapshot{User: u, memberships: map[bus.RoomID]activeMembership{}}
	}

	// These lookups return a throwaway snapshot for a revoked user or an operator, so that callers needn't check.
	snapshotOf := func(username bus.Handle) *userSnapshot {
		if snapshots[username] == nil {
			return &userSnapshot{memberships: map[bus.RoomID]activeMembership{}}
		}
		return snapshots[username]
	}
	snapshotOfNKey := func(nkey string) *userSnapshot {
		k, err := bus.ParseUserKey(nkey)
		if err != nil {
			return snapshotOf("")
		}
		return snapshotOf(p.handlesByKey[k])
	}

	// To save requests, the member lists of rooms that the plan can't affect weren't loaded. addPlaceholderMembership
	// notes that a user is in such a room. The role is unknown, but no step changes it, so any role will do.
	addPlaceholderMembership := func(snapshot *userSnapshot, id bus.RoomID) {
		if _, isKnown := snapshot.memberships[id]; !isKnown {
			snapshot.memberships[id] = activeMembership{role: bus.Reader}
		}
	}

	// Add the memberships from the member lists that were loaded. Those of rooms that the file affects only indirectly
	// are in RelatedMembers.
	for _, r := range p.Rooms {
		for _, m := range slices.Concat(r.Members, p.RelatedMembers[r.Room]) {
			if m.Status == bus.Present && !m.Kind().IsHook() && m.UserStatus != bus.Revoked {
				snapshotOf(m.Handle).memberships[r.Room] = activeMembershipOf(m)
			}
		}
	}

	// For some users, the IDs of their remaining rooms were looked up separately.
	for username, ids := range p.OtherRooms {
		for _, id := range ids {
			addPlaceholderMembership(snapshotOf(username), id)
		}
	}

	// Add the grants and credentials. Whoever created a credential for somebody else has seen it.
	for _, g := range p.Grants {
		snapshotOf(g.Handle).Grants = append(snapshotOf(g.Handle).Grants, g)
	}
	for _, t := range p.Tokens {
		holder, creator := snapshotOfNKey(t.NKey), snapshotOfNKey(t.CreatedBy)
		holder.Tokens = append(holder.Tokens, t)
		if creator != holder {
			creator.Seen.Tokens = append(creator.Seen.Tokens, t)
		}
	}
	p.indexWorkloads(snapshotOfNKey)
	for _, i := range p.Invites {
		creator := snapshotOfNKey(i.CreatedBy)
		creator.Seen.Invites = append(creator.Seen.Invites, i)
	}

	for _, hook := range p.Hooks {
		if len(hook.Secrets) == 0 {
			continue
		}
		creator := snapshotOfNKey(hook.Secrets[0].SeenBy) // the newest secret; an older one ends within the hour
		creator.Seen.Hooks = append(creator.Seen.Hooks, hook)

		// A hook with Reads is a read token for its room, and stops when its creator leaves that room. So if it still
		// works, its creator must be a member.
		if hook.Reads && !hook.Stopped {
			addPlaceholderMembership(creator, hook.Room)
		}
	}

	for username, snapshot := range snapshots {
		snapshot.Rooms = snapshot.roomGrants()
		snapshot.Seen.Keys = p.SeenKeys[username] // the users whose keys this admin has generated
	}
	return snapshots
}

// consequencesOf returns what edit alone would do to a user, ignoring the rest of the plan.
func (p *planner) consequencesOf(username bus.Handle, edit func(*userSnapshot)) bus.Consequences {
	have := p.initialSnapshot(username)
	return bus.ConsequencesOf(have.UserAccess, have.edited(edit).UserAccess, p.Now)
}

// recordEffect records how the last step changes each of these users, so that computeStepEffects can simulate it.
func (p *planner) recordEffect(edit func(*userSnapshot), users ...bus.Handle) {
	p.lastStep().edit = edit
	p.lastStep().users = users
}

// recordEffectOn is like recordEffect, for a step whose description names the user. subject is what the step changes,
// such as "room ops".
func (p *planner) recordEffectOn(username bus.Handle, subject string, edit func(*userSnapshot)) {
	p.recordEffect(edit, username)
	p.lastStep().subject = subject
}

// currentSnapshot returns the access that a user has after the steps that computeStepEffects has simulated so far.
func (p *planner) currentSnapshot(username bus.Handle) userSnapshot {
	if have, isChanged := p.changedSnapshots[username]; isChanged {
		return have
	}
	return p.initialSnapshot(username)
}

// computeStepEffects simulates the plan's steps in order, on snapshots of the users' access. It records what each step
// does to each user, for display, and checks that the caller may perform the step. The steps must be in their final
// order.
func (p *planner) computeStepEffects() {
	for i := range p.steps {
		step := &p.steps[i]
		checker := p.newPermissionChecker()
		if len(step.users) == 0 { // a step without users, such as one for a room, still needs its check
			checker.check(step, userSnapshot{}, userSnapshot{})
		}

		for _, username := range step.users {
			before := p.currentSnapshot(username)
			after := before.edited(step.edit) // step.edit simulates the step, here on a copy
			checker.check(step, before, after)
			effect := effectOf(before, after, p.Now)

			// Note whether the user can still log in. Left lists secrets that the user has seen, such as a webhook's,
			// and that keep working. Reduce it to those that are worth a warning at this step.
			effect.keepsLogin = p.hasAccess(after.User)
			effect.Left = exposedCredentialsToShow(before, after, effect)

			// Carry the result over to the next step, and remember whether any step has taken something from the user.
			p.changedSnapshots[username] = withoutEnded(after, effect.Ended)
			p.losesSomeAccess[username] = p.losesSomeAccess[username] || effect.Narrows
			step.addEffect(effect)
		}
	}

	// Remove false alarms. A user who moves from their only room to another seems to lose all access at the first step,
	// but regains it at the second. So if the user can still log in, let the plan's overall effect decide. A step that
	// ends the login is always reported.
	for _, step := range p.steps {
		for i, e := range step.Effects {
			if e.LosesAccess && e.keepsLogin {
				final := bus.ConsequencesOf(p.initialSnapshot(e.User).UserAccess, p.changedSnapshots[e.User].UserAccess, p.Now)
				step.Effects[i].LosesAccess = final.LosesAccess && p.hasAccess(p.changedSnapshots[e.User].User)
			}
		}
	}
}

// effectOf returns the difference between two snapshots of a user: the general consequences, and the changes of role
// and memberships.
func effectOf(before, after userSnapshot, now time.Time) Effect {
	effect := Effect{User: after.User.Handle, Consequences: bus.ConsequencesOf(before.UserAccess, after.UserAccess, now)}
	if before.User.Role != "" && before.User.Role != after.User.Role {
		effect.Role = &RoleDiff{before.User.Role, after.User.Role}
	}

	var changedRooms []bus.RoomID
	for id, s := range before.memberships {
		if s != after.memberships[id] {
			changedRooms = append(changedRooms, id)
		}
	}
	for id := range after.memberships {
		if _, had := before.memberships[id]; !had {
			changedRooms = append(changedRooms, id)
		}
	}
	slices.Sort(changedRooms)

	for _, id := range changedRooms {
		oldMembership, newMembership := before.memberships[id], after.memberships[id]
		diff := RoomDiff{Room: id, Before: oldMembership.String(), After: newMembership.String()}
		diff.Added, diff.Removed = diffLists(oldMembership.terms(), newMembership.terms())
		if len(diff.Added)+len(diff.Removed) > 0 {
			effect.Rooms = append(effect.Rooms, diff)
		}
	}
	return effect
}

// terms lists the parts of the membership in words, such as its role and each topic pattern, so that two memberships
// can be compared. It returns nil for a non-member.
func (m activeMembership) terms() (attributes []string) {
	if m.role == "" {
		return nil
	}

	withoutTopics := m.membership
	withoutTopics.topics = nil
	attributes = append(attributes, withoutTopics.String())
	if m.isByGroup {
		attributes = append(attributes, "through a group")
	}

	if m.topics == nil {
		return append(attributes, "all topics")
	}
	for _, pattern := range m.topics.Subscribe {
		attributes = append(attributes, "subscribe "+pattern)
	}
	for _, pattern := range m.topics.Publish {
		attributes = append(attributes, "publish "+pattern)
	}
	return attributes
}

func diffLists(before, after []string) (added, removed []string) {
	without := func(all, others []string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(term string) bool { return slices.Contains(others, term) })
	}
	return without(after, before), without(before, after)
}

// exposedCredentialsToShow picks the secrets to warn about when a step takes access from a user. effect.Left lists all
// secrets that the user has created or seen and that still work, such as a webhook's secret or a machine's token.
// before and after are the user's access around the step.
//
// That list is much the same after each of the user's steps, so repeating it every time would be noise. A major loss
// shows all of it, and a minor one only the relevant part.
func exposedCredentialsToShow(before, after userSnapshot, effect Effect) bus.Credentials {
	losesAdminRole := before.User.Role == bus.Admin && after.User.Role != bus.Admin
	expiresSooner := expiresBefore(after.User.FixedExpiry(), before.User.FixedExpiry()) // FixedExpiry ignores the expiry that each single sign-on extends
	switch {
	case !effect.Narrows: // the step takes nothing away
		return bus.Credentials{}
	case !effect.keepsLogin, losesAdminRole, expiresSooner: // a major loss
		return effect.Left
	}

	// A minor loss: show only the webhooks of the rooms in which the user's membership changes.
	var shown bus.Credentials
	for _, hook := range effect.Left.Hooks {
		if slices.ContainsFunc(effect.Rooms, func(d RoomDiff) bool { return d.Room == hook.Room }) {
			shown.Hooks = append(shown.Hooks, hook)
		}
	}
	return shown
}

// withoutEnded returns snapshot without the credentials that have ended, so that no later step brings them back or ends
// them again.
func withoutEnded(snapshot userSnapshot, ended bus.Credentials) userSnapshot {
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

// addEffect records what the step does to one user, and updates two flags that control how the step is displayed. An
// effect that changes nothing is left out.
func (s *Step) addEffect(effect Effect) {
	endsCredentials := countCredentials(effect.Ended) > 0
	hasDiff := effect.Role != nil || len(effect.Rooms)+len(effect.Grants) > 0
	if endsCredentials || hasDiff || effect.Widens || effect.Narrows {
		s.Effects = append(s.Effects, effect)
	}

	// A token or other credential that has ended can't be brought back.
	s.Irreversible = s.Irreversible || endsCredentials

	// Changes displays the step as a modification ("~"), rather than as an addition or removal. That applies if the
	// user is in the step's own room both before and after, as when a reader becomes a writer. s.subject names what the
	// step is about, such as "room ops".
	modifiesMembership := func(d RoomDiff) bool { return s.subject == "room "+string(d.Room) && d.Before != "" && d.After != "" }
	s.Changes = s.Changes || slices.ContainsFunc(effect.Rooms, modifiesMembership)
}

func countCredentials(c bus.Credentials) int {
	return len(c.Keys) + len(c.Tokens) + len(c.Hooks) + len(c.Invites) + len(c.Workloads)
}
