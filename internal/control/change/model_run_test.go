package change_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

const stepsPerSeed = 40

// Random sequences of operations give everybody exactly the access that the model gives them, now
// and later, unibus refuses exactly what the model forbids, and every step obeys the rules of
// model_rules_test.go. Each kind of failure is printed once, as the shortest sequence found.
// UNIBUS_MODEL_SEED repeats one seed, and UNIBUS_FULL=1 runs many more.
func TestAccessModel(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	exploreSeeds(t, 400, operations, nil)
}

// Like TestAccessModel, with only the operations that concern grants. With all operations, a run too rarely has a group, a
// revoke and an expiry for one person.
func TestGrantModel(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	var focused []operation
	for _, name := range []string{
		"wait", "grant account", "limit account", "revoke account", "follow groups", "replace credential", "record expired grants",
		"sign in", "set group accounts", "unlink account", "create token", "set expiry", "rotate", "back up", "restore",
	} {
		focused = append(focused, *operationNamed(name))
	}
	focused[1].weight *= 2
	exploreSeeds(t, 120, focused, []step{
		{op: operationNamed("set group accounts"), role: owner, n: 1},
		{op: operationNamed("set group accounts"), role: writer, n: 2},
		{op: operationNamed("sign in"), who: cat, n: 1},
		{op: operationNamed("set machine"), who: ann},
		{op: operationNamed("set admin"), who: bob},
	})
}

func operationNamed(name string) *operation {
	return &operations[slices.IndexFunc(operations, func(op operation) bool { return op.name == name })]
}

// chooseSeeds returns the seeds of a model test, of which there are usually count.
func chooseSeeds(t *testing.T, count uint64) (seeds []uint64) {
	if text := os.Getenv("UNIBUS_MODEL_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("UNIBUS_MODEL_SEED: %v", err)
		}
		return []uint64{seed}
	}

	if os.Getenv("UNIBUS_FULL") != "" {
		count *= 15
	}
	for seed := range count {
		seeds = append(seeds, seed+1)
	}
	return seeds
}

// exploreSeeds makes one run for each seed: the steps of opening, and then random ones from ops.
func exploreSeeds(t *testing.T, count uint64, ops []operation, opening []step) {
	seeds := chooseSeeds(t, count)
	done, refused, reported := map[string]int{}, 0, map[string]bool{}
	for _, seed := range seeds {
		r := newRun(t)
		for _, s := range opening {
			r.runStep(s)
		}
		steps := slices.Concat(opening, r.explore(ops, rand.New(rand.NewPCG(seed, 0))))
		for _, name := range r.done {
			done[name]++
		}
		if refused += len(steps) - len(r.done); r.failure == "" {
			continue
		}
		if r = shrink(t, steps, r); !reported[r.failureKind()] {
			reported[r.failureKind()] = true
			t.Errorf("UNIBUS_MODEL_SEED=%d\n  %s\n  => %s", seed, strings.Join(r.log, "\n  "), r.failure)
		}
	}
	t.Logf("refused %d steps, and made %v", refused, done)
	for _, op := range ops {
		if len(seeds) > 1 && done[op.name] == 0 {
			t.Errorf("%q never happened", op.name)
		}
	}
}

// A run is the model and a cluster, side by side.
type run struct {
	model
	ctx      context.Context
	cluster  *change.Memory
	keys     [operator]bus.UserKey
	replaced []bus.UserKey
	backup   *backup
	expiries []modelTime // all that a step has named for a grant

	log, done []string // the texts of all steps, and the operations that were not refused
	failure   string
}

// newRun begins with three durable rooms. Ann owns ops, and Bob owns den.
func newRun(t *testing.T) *run {
	r := &run{ctx: t.Context(), cluster: change.NewMemory(startTime)}
	must := func(_ change.Result, err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	store := r.cluster.Store
	for who := range initialUsers {
		r.people[who] = person{exists: true, admin: who == root, expiry: never}
		r.keys[who] = record.RandomPublicKey()
		must(store.AddUser(r.ctx, r.keys[who], bus.Handle(names[who]), busRole(who == root)))
	}
	for room, who := range [...]int{1, root, 2} {
		r.rooms[room].grantTo = noRoom
		r.grantRole(who, room, owner, never, noRoom)
		must(store.CreateRoom(r.ctx, rooms[room], r.keys[who], bus.RoomOptions{Durable: true}))
	}
	r.groups = [3][len(rooms)]role{{}, {writer, reader}, {owner, owner}}
	must(change.SetSSO(r.ctx, store, ssoSettings(r.groups)))
	return r
}

// storeFor returns the Store of a caller. Operations ask the model who may send a request, which package
// api decides in a cluster.
func (r *run) storeFor(who int) *change.Store {
	if who == operator {
		return r.cluster.Store
	}
	return r.cluster.Store.As(change.Caller{Name: r.keys[who].NKey(), Key: r.keys[who]})
}

// explore takes random steps until one fails. Each seed uses about half of the operations and
// prefers one person and one room, because a fault needs several steps that concern each other.
func (r *run) explore(ops []operation, random *rand.Rand) (steps []step) {
	var choices []*operation
	for i := range ops {
		if i < 2 || random.IntN(2) == 0 {
			choices = append(choices, slices.Repeat([]*operation{&ops[i]}, ops[i].weight)...)
		}
	}
	favourite, favouriteRoom := 1+random.IntN(initialUsers-1), random.IntN(len(rooms))
	prefer := func(favourite, other int) int { return []int{favourite, other}[random.IntN(2)] }
	// A run can reach a state in which none of its operations applies any more.
	const maxChoices = 1000 * stepsPerSeed
	for chosen := 0; len(steps) < stepsPerSeed && r.failure == "" && chosen < maxChoices; chosen++ {
		op := choices[random.IntN(len(choices))]
		for range 8 { // most random arguments do not apply
			s := step{
				op: op, by: prefer(favourite, random.IntN(len(names))), who: prefer(favourite, 1+random.IntN(operator-1)),
				room: prefer(favouriteRoom, random.IntN(len(rooms))), other: random.IntN(len(rooms)),
				role:    [...]role{reader, writer, owner, owner}[random.IntN(4)],
				minutes: [...]modelTime{hour, 6 * hour, 3 * day, never, never}[random.IntN(5)], n: random.IntN(6),
			}
			if r.runStep(s) {
				steps = append(steps, s)
				break
			}
		}
	}
	return steps
}

// runStep runs one step, and reports whether it applied to the current state.
func (r *run) runStep(s step) bool {
	p := s.op.plan(r, s)
	if p == nil {
		return false
	}
	r.log = append(r.log, p.text)
	before := r.cluster.State()
	findBreach, findGrantBreach, findWrongSession := r.watchRules(s), r.watchGrantRules(s), r.watchSessions()
	switch err := p.do(); {
	case err == nil && !p.allowed:
		r.failure = "unibus did that, and the model forbids it"
	case err == nil:
		p.apply()
		r.done = append(r.done, s.op.name)
	case p.allowed && !isRateLimit(err):
		r.failure = fmt.Sprintf("the model allows that, and unibus says: %v", err)
	default:
		r.log[len(r.log)-1] += " (refused)"
	}
	if after := r.cluster.State(); after.Now.Equal(before.Now) && s.op.name != "restore" { // after a restore every room is fenced
		r.failure = cmp.Or(findBreach(), findGrantBreach(), r.failure, r.findUnfencedLoss(before, after))
	}
	r.expireGrants()
	r.now++
	r.expireGrants()
	r.cluster.SetTime(*r.now.time())
	if s.op.name != "restore" { // no connection outlasts its cluster
		r.failure = cmp.Or(r.failure, findWrongSession())
	}
	r.failure = cmp.Or(r.failure, r.compare(0),
		r.compare([...]modelTime{30, 59, 3 * hour, 13 * hour, 2 * day, 40 * day}[s.n]), r.compareInvites(), r.compareFleets())
	return true
}

func hasRule(rules []bus.SubjectRule, subject string) bool {
	return slices.ContainsFunc(rules, func(r bus.SubjectRule) bool { return r.Subject == subject })
}

// findUnfencedLoss returns a room that somebody has lost between two states of the same moment, although no record of
// that room says so and DependentRooms does not name it. No gateway would end their deliveries there.
func (r *run) findUnfencedLoss(before, after access.State) string {
	for who, k := range r.keys {
		for _, id := range rooms {
			was, oldRevision, _ := before.Membership(id, k)
			is, revision, _ := after.Membership(id, k)
			if was.Status != bus.Present || (is.Status == bus.Present && is.Role.Rank() >= was.Role.Rank()) || revision != oldRevision {
				continue
			}
			if !slices.ContainsFunc(rooms[:], func(other bus.RoomID) bool {
				changed := func(key string) bool { return access.RevisionOf(before, key) != access.RevisionOf(after, key) }
				return (changed(access.MemberKey(other, k)) || changed(access.RoomKey(other))) &&
					slices.Contains(after.DependentRooms(access.Change{Room: other, User: k}), id)
			}) {
				return fmt.Sprintf("%s has lost a right in %s, and no gateway would fence it", names[who], id)
			}
		}
	}
	return ""
}

func isRateLimit(err error) bool {
	return strings.Contains(err.Error(), "which is the limit") || strings.Contains(err.Error(), "the most a user may")
}

// compare returns the first difference between unibus and the model, some time from now.
func (r *run) compare(later modelTime) (difference string) {
	m, state := r.clone(), r.cluster.State()
	m.now += later
	m.expireGrants()
	state.Now = *m.now.time()
	check := func(got, want any, format string, args ...any) {
		if got != want && difference == "" {
			difference = fmt.Sprintf("%s: %v in unibus, %v in the model", fmt.Sprintf(format, args...), got, want)
			if later > 0 {
				difference += ", when time has passed " + later.describe()
			}
		}
	}
	admitted := func(k bus.UserKey) (*access.Access, bool) {
		a, _ := state.Access(k)
		if a == nil {
			return nil, false
		}
		in, _ := a.Admitted(state.Now)
		return a, in
	}
	requests := access.AccessRequests(state)
	for who, k := range r.keys {
		a, in := admitted(k)
		if check(in, m.active(who), "%s has access", names[who]); !in {
			continue
		}
		busRole, _ := state.RoleOf(a.User)
		check(busRole, m.busRoleOf(who), "the role of %s", names[who])
		invitations := state.Invitations(k)
		publish, subscribe := a.Permissions()
		check(hasRule(publish, protocol.JetStreamPrefix(k)+".>"), true, "%s may use the gateway", names[who])
		for room, id := range rooms {
			got := none
			if slices.ContainsFunc(a.Rooms, func(g access.Grant) bool { return g.Room == id }) {
				got = role(a.Rooms[slices.IndexFunc(a.Rooms, func(g access.Grant) bool { return g.Room == id })].Role.Rank())
			}
			check(got, m.roleOf(who, room), "%s in %s", names[who], id)
			topics := m.people[who].rooms[room].topics
			writesAll := m.roleOf(who, room) >= writer && topics == allTopics
			check(a.MayPublish(id, state.Now), writesAll, "%s may write in %s", names[who], id)
			check(hasRule(publish, protocol.RoomReply(id)), writesAll, "%s may ack jobs and respond in %s", names[who], id)
			check(hasRule(subscribe, protocol.RequestSubscribe(id)), writesAll, "%s may receive requests in %s", names[who], id)
			for _, topic := range []string{"cmd." + names[who] + ".run", "cmd.all.run", "cmd.other.run"} {
				reads := m.roleOf(who, room) != none && topics.has(topic, who)
				check(allowsSubject(subscribe, "feed."+string(id)+".U."+topic), reads, "%s may read %s in %s", names[who], topic, id)
				check(a.MayPublishTopic(id, topic, state.Now), writesAll, "%s may publish %s in %s", names[who], topic, id)
			}
			invited := slices.ContainsFunc(invitations, func(i bus.RoomInvitation) bool { return i.Room == id })
			check(invited, m.invited(who, room), "%s is invited to %s", names[who], id)
			asks := slices.ContainsFunc(requests, func(q bus.AccessRequestInfo) bool {
				return q.Room == id && q.SignPub == k && q.Through == ""
			})
			check(asks, m.hasPendingRequest(who, room), "%s waits for access to %s", names[who], id)
		}
	}
	r.compareLogins(&m, state, check)
	for _, k := range r.replaced {
		_, in := admitted(k)
		check(in, false, "a replaced key has access")
	}
	for room, id := range rooms {
		info, _ := access.RoomInfo(state, id)
		check(info.GrantTo != "", m.rooms[room].grantTo != noRoom, "%s has a grant_to", id)
	}
	for i, s := range m.secrets {
		hash := record.HashHookSecret(s.text)
		check(access.LookupReadToken(state, hash) != nil, s.kind == readToken &&
			m.isSecretValid(s), "secret %d reads %s", i+1, rooms[s.room])
		check(state.HookBySecret(hash).MayPostWithSecret(hash, state.Now), s.kind != readToken &&
			m.isSecretValid(s), "secret %d writes in %s", i+1, rooms[s.room])
	}
	return difference
}

func (r *run) compareInvites() string {
	for n, i := range r.invites {
		if got := r.cluster.Store.CheckInvite(r.ctx, i.token, bus.UserKey{}) == nil; got != r.redeemable(i) {
			return fmt.Sprintf("invite %d can be redeemed: %v in unibus, %v in the model", n+1, got, !got)
		}
	}
	return ""
}

// shrink leaves out every step that the failure does not need.
func shrink(t *testing.T, steps []step, failed *run) *run {
	return shrinkSteps(steps, failed, func(steps []step) (*run, int) {
		r := newRun(t)
		for i, s := range steps {
			if r.runStep(s); r.failure != "" {
				return r, i + 1
			}
		}
		return r, 0
	})
}

// shrinkSteps returns the shortest failed run that it finds by leaving out steps. replay runs steps in a new cluster, and
// returns how many it took to fail, or 0 if none fails.
func shrinkSteps[Step, Run any](steps []Step, failed Run, replay func([]Step) (Run, int)) Run {
	for size := len(steps) / 2; size > 0; size /= 2 {
		for at := len(steps) - size; at >= 0; at = min(at, len(steps)) - size {
			fewer := slices.Delete(slices.Clone(steps), at, at+size)
			if r, taken := replay(fewer); taken > 0 {
				steps, failed = fewer[:taken], r
			}
		}
	}
	return failed
}

// failureKind is the same for failures that need the same operations.
func (r *run) failureKind() string {
	anyone := strings.NewReplacer("ann", "", "bob", "", "cat", "", "dan", "", "dee", "", "ops", "", "lab", "", "den", "")
	what, _, _ := strings.Cut(r.failure, ":")
	last := strings.Fields(r.log[len(r.log)-1])[1]
	return fmt.Sprint(slices.Compact(slices.Sorted(slices.Values(r.done))), last, anyone.Replace(what))
}
