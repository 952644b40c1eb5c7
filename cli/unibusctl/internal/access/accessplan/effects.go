package accessplan

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file turns the cluster's preview of a plan into what the plan shows of each step.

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

// recordChange records the request that the last step sends, so that the cluster can preview it. subject is what the
// step's description says that it changes, such as "room ops".
func (p *planner) recordChange(subject string, change bus.PlannedChange) {
	p.lastStep().change = &change
	p.lastStep().subject = subject
}

// recordEffects records what step i does to some users, from the cluster's preview. p.outcomes must have these users,
// and each user's steps must be recorded in order.
func (p *planner) recordEffects(i int, effects []bus.UserEffect) {
	step := &p.steps[i]

	// The preview doesn't include the steps that revoke or replace a workload login. A later step must not be said to
	// end such a login.
	wasReplaced := func(w bus.WorkloadInfo) bool {
		replacedAt, isReplaced := p.workloadSteps[workloadKey{w.Handle, w.Name}]
		return isReplaced && replacedAt < i
	}

	for _, previewed := range effects {
		effect := p.effectOf(previewed)
		effect.Ended.Workloads = withoutMatching(effect.Ended.Workloads, wasReplaced)
		effect.Expiring.Workloads = withoutMatching(effect.Expiring.Workloads, wasReplaced)
		effect.StillEnded = withoutMatching(effect.StillEnded, wasReplaced)

		step.addEffect(effect)
		for _, d := range effect.Grants {
			p.changedGrants[grantKey{d.Account, effect.User}] = d.After
		}
		if previewed.User.SignPub == p.existingUsers[p.Caller].SignPub {
			step.callerAfter = new(previewed.User)
		}
	}
}

// indexWorkloadSteps sets p.workloadSteps. The steps must be in their final order.
func (p *planner) indexWorkloadSteps() {
	p.workloadSteps = map[workloadKey]int{}
	for i, step := range slices.Backward(p.steps) {
		p.workloadSteps[step.replacesWorkload] = i
	}
}

// withoutMatching returns the entries of list that don't match, or nil if there are none.
func withoutMatching[T any](list []T, matches func(T) bool) []T {
	return append([]T(nil), slices.DeleteFunc(list, matches)...)
}

// effectOf converts what the cluster says that a step does to one user.
func (p *planner) effectOf(previewed bus.UserEffect) Effect {
	user := previewed.User
	effect := Effect{
		User: user.Handle, Role: diffRoles(previewed.RoleBefore, user.Role), Consequences: previewed.Consequences,
		keepsLogin: p.hasAccess(user),
	}
	for _, d := range previewed.Rooms {
		effect.addRoomDiff(d)
	}

	// Remove false alarms. A user who moves from their only room to another seems to lose all access at the first step,
	// but regains it at the second. So if the user can still log in, let the plan's overall effect decide. A step that
	// ends the login is always reported.
	if effect.LosesAccess && effect.keepsLogin {
		outcome := p.outcomes[user.Handle]
		effect.LosesAccess = outcome.LosesAccess && p.hasAccess(outcome.User)
	}
	return effect
}

// diffRoles returns nil if the role stays the same, or if there was none before.
func diffRoles(before, after bus.Role) *RoleDiff {
	if before == "" || before == after {
		return nil
	}
	return &RoleDiff{before, after}
}

// addRoomDiff adds the change of one membership to e, unless the membership reads the same afterwards.
func (e *Effect) addRoomDiff(d bus.MembershipDiff) {
	before, after := activeMembershipWith(d.Before), activeMembershipWith(d.After)
	diff := RoomDiff{Room: d.Room, Before: before.String(), After: after.String()}
	diff.Added, diff.Removed = diffLists(before.terms(), after.terms())
	if len(diff.Added)+len(diff.Removed) > 0 {
		e.Rooms = append(e.Rooms, diff)
	}
}

func activeMembershipWith(t bus.MembershipTerms) activeMembership {
	return activeMembership{accessfile.Membership{Role: t.Role, Until: t.ExpiresAt, Afterwards: t.Afterwards, Through: t.Through, Topics: t.Topics}, t.ByGroup}
}

// terms lists the parts of the membership in words, such as its role and each topic pattern, so that two memberships
// can be compared. It returns nil for a non-member.
func (m activeMembership) terms() (attributes []string) {
	if m.Role == "" {
		return nil
	}

	withoutTopics := m.Membership
	withoutTopics.Topics = nil
	attributes = append(attributes, withoutTopics.String())
	if m.isByGroup {
		attributes = append(attributes, "through a group")
	}

	if m.Topics == nil {
		return append(attributes, "all topics")
	}
	for _, pattern := range m.Topics.Subscribe {
		attributes = append(attributes, "subscribe "+pattern)
	}
	for _, pattern := range m.Topics.Publish {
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

// checkRejectedSteps records a problem for each step that the cluster would reject, so that apply doesn't stop halfway.
func (p *planner) checkRejectedSteps() {
	for _, step := range p.steps {
		if step.rejected != "" {
			p.addProblem("can't %s: %s", step.Description, step.rejected)
		}
	}
}

// userAfterPlan returns a user as they are once the plan is applied.
func (p *planner) userAfterPlan(username bus.Handle) bus.UserInfo {
	if outcome, isChanged := p.outcomes[username]; isChanged {
		return outcome.User
	}
	return p.existingUsers[username]
}
