package accessplan

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/ssorule"
)

// This file asks the cluster what the steps of a plan would do. The cluster runs them on a copy of its records, with
// the rules that it applies to real changes.
//
// A large plan takes several requests. A user's access depends only on their own steps and on a few shared ones, so each
// request has all steps of some users, together with the shared steps that they need.

// A request is full when it reaches one of these limits. They leave room for the steps of one more user, and for the
// shared steps, below the limits of the API.
const (
	maxUsersPerPreview  = 500
	maxWritesPerPreview = 3000 // this also bounds the size of the response
	maxBytesPerPreview  = 1 << 20
)

// Previewer returns what the changes of a request would do, without making them.
type Previewer func(bus.PlanRequest) (bus.PlanPreview, error)

// previewSteps records what each step that has a change would do, and sets p.outcomes. The steps must be in their final order.
// A plan without such steps needs no request.
func (p *planner) previewSteps(preview Previewer) error {
	p.indexWorkloadSteps()
	if p.Account != "" {
		return p.previewAccountSteps()
	}

	for _, batch := range p.splitIntoBatches() {
		request := bus.PlanRequest{Users: batch.users}
		stepIndexes := slices.Sorted(maps.Keys(batch.steps))
		for _, i := range stepIndexes {
			request.Changes = append(request.Changes, *p.steps[i].change)
		}

		response, err := preview(request)
		if err != nil {
			return err
		}
		if len(response.Changes) != len(request.Changes) {
			return bus.E(bus.Internal, "the cluster previewed %d changes instead of %d", len(response.Changes), len(request.Changes))
		}

		for _, outcome := range response.Users {
			if username := outcome.User.Handle; outcome.User.SignPub == p.users[username].SignPub {
				p.outcomes[username] = outcome
			}
		}
		for n, i := range stepIndexes {
			p.recordPreview(i, response.Changes[n])
		}
	}
	return nil
}

// recordPreview adds what one response says about step i. A shared step is in several requests, each of which reports
// on other users.
func (p *planner) recordPreview(i int, part bus.ChangePreview) {
	step := &p.steps[i]
	step.forbidden = cmp.Or(part.Forbidden, step.forbidden)
	step.rejected = cmp.Or(part.Rejected, step.rejected)
	p.recordEffects(i, part.Effects)
}

// previewBatch is the part of a plan that one request previews.
type previewBatch struct {
	users  []bus.UserKey // the users to report on
	steps  map[int]bool  // indexes of planner.steps
	writes int           // about how many records the steps write
	bytes  int           // the encoded size of the steps
}

func (b *previewBatch) isFull() bool {
	return len(b.users) >= maxUsersPerPreview || b.writes >= maxWritesPerPreview || b.bytes >= maxBytesPerPreview
}

// stepIndex lists the steps that have a change, as indexes of planner.steps.
type stepIndex struct {
	byUser       map[bus.UserKey][]int
	roomCreation map[bus.RoomID]int
	shared       []int // the steps that every request needs
	changesSSO   bool
}

// indexSteps indexes the steps that have a change. Three kinds are shared by all requests:
//   - The change of the single sign-on settings.
//   - Changes of the caller's own record, which decides what they may grant.
//   - Those of one admin who has no expiry after the plan. Without that admin, another would seem to be the last.
func (p *planner) indexSteps() stepIndex {
	isShared := map[bus.UserKey]bool{p.existingUsers[p.Caller].SignPub: true}
	if admins := p.permanentAdmins(); len(admins) > 0 {
		isShared[p.users[slices.Min(admins)].SignPub] = true
	}

	index := stepIndex{byUser: map[bus.UserKey][]int{}, roomCreation: map[bus.RoomID]int{}}
	for i, step := range p.steps {
		change := step.change
		if change == nil {
			continue
		}

		switch isAboutUserRecord := change.Room == "" && change.Account == ""; {
		case change.Action == bus.PlanSetSSO:
			index.shared = append(index.shared, i)
			index.changesSSO = true
			continue
		case change.Action == bus.PlanCreateRoom:
			index.roomCreation[change.Room] = i
		case isAboutUserRecord && isShared[change.User]:
			index.shared = append(index.shared, i)
		}
		index.byUser[change.User] = append(index.byUser[change.User], i)
	}
	return index
}

// splitIntoBatches divides the users whom the plan changes among as many requests as it takes, in the order of their
// usernames.
func (p *planner) splitIntoBatches() (batches []*previewBatch) {
	index := p.indexSteps()
	startBatch := func() {
		batch := &previewBatch{steps: map[int]bool{}}
		for _, i := range index.shared {
			p.addToBatch(batch, index, i)
		}
		batches = append(batches, batch)
	}
	if index.changesSSO { // the new settings must be checked even if nobody has signed in
		startBatch()
	}

	for _, u := range p.usersByName() {
		followsGroups := index.changesSSO && u.Kind().UsesSSO() && u.Status != bus.Revoked
		if len(index.byUser[u.SignPub]) == 0 && !followsGroups {
			continue
		}
		if len(batches) == 0 || batches[len(batches)-1].isFull() {
			startBatch()
		}

		batch := batches[len(batches)-1]
		batch.users = append(batch.users, u.SignPub)
		for _, i := range index.byUser[u.SignPub] {
			p.addToBatch(batch, index, i)
		}
		if followsGroups {
			batch.writes += countGroupAccess(p.SSO, u) + countGroupAccess(p.plannedSSO, u)
		}
	}
	return batches
}

// usersByName returns the users that exist before or after the plan, sorted by username. It includes revoked and
// replaced keys, because a step may remove one from a room.
func (p *planner) usersByName() []bus.UserInfo {
	users := slices.Collect(maps.Values(p.users))
	for _, u := range p.Users {
		if u.SignPub != p.users[u.Handle].SignPub {
			users = append(users, u)
		}
	}
	slices.SortStableFunc(users, func(a, b bus.UserInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	return users
}

// addToBatch adds step i to batch, together with the steps that create the rooms which it names.
func (p *planner) addToBatch(batch *previewBatch, index stepIndex, i int) {
	if batch.steps[i] {
		return
	}
	change := p.steps[i].change
	encoded, _ := json.Marshal(change) // a change that can't be encoded fails when the request is sent
	batch.steps[i] = true
	batch.writes++
	batch.bytes += len(encoded)

	for _, id := range roomsNamedBy(*change) {
		if creation, isNew := index.roomCreation[id]; isNew {
			p.addToBatch(batch, index, creation)
		}
	}
}

func roomsNamedBy(change bus.PlannedChange) (ids []bus.RoomID) {
	if change.SSO == nil {
		return []bus.RoomID{change.Room}
	}
	for _, g := range change.SSO.Groups {
		for _, r := range g.Rooms {
			ids = append(ids, r.Room)
		}
	}
	return ids
}

// countGroupAccess returns how many rooms and accounts u's single sign-on groups give under settings.
func countGroupAccess(settings bus.SSOSettings, u bus.UserInfo) int {
	return len(ssorule.RoomsOf(settings, u.Account.Groups)) + len(ssorule.AccountsOf(settings, u.Account.Groups))
}
