package change_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Owners of two accounts, other users and a careless admin send random requests. After each step:
//
//   - unibus has rejected what the model forbids, and accepted what it allows;
//   - an owner's request has changed nothing outside its account, and has made nobody an owner;
//   - no credential of a home user opens the rooms or another account, now or after any expiry;
//   - the first team sees the same as in a twin cluster, in which the other team has done nothing.
//
// UNIBUS_MODEL_SEED repeats one seed, and UNIBUS_FULL=1 runs 600.
func TestOwnerModel(t *testing.T) {
	accepted, failures := map[string]int{}, map[string]int{}
	seeds := chooseSeeds(t, 40)
	for _, seed := range seeds {
		steps, r := exploreOwners(t, rand.New(rand.NewPCG(seed, 0)))
		for _, name := range r.accepted {
			accepted[name]++
		}
		if r.failure == "" {
			continue
		}

		// Shrinking is slow, so do it only for the first few failures of each kind.
		kind := r.failureKind()
		if failures[kind]++; failures[kind] <= 3 {
			r = shrinkSteps(steps, r, func(steps []ownerStep) (*ownerRun, int) { return replayOwners(t, steps) })
			t.Errorf("UNIBUS_MODEL_SEED=%d\n  %s\n  => %s", seed, strings.Join(r.log, "\n  "), r.failure)
		}
	}

	t.Logf("%d seeds, which made %v", len(seeds), accepted)
	for _, op := range ownerOperations {
		if len(seeds) > 1 && accepted[op.name] == 0 && op.name != "reach beyond home" && !t.Failed() {
			t.Errorf("%q never happened", op.name)
		}
	}
}

// An ownerRun is the model and a cluster, side by side.
type ownerRun struct {
	ownerModel
	now      modelTime
	ctx      context.Context
	cluster  *change.Memory
	backup   *teamBackup
	expiries []modelTime // every time that a step may have named

	// twin gets the same steps, except for the other team's requests. It is nil once the admin's requests have had different
	// results, because the first team may see those.
	twin *ownerRun

	log, accepted []string
	lastOperation string
	failure       string
}

// newOwnerRun returns a run with its twin.
func newOwnerRun(t *testing.T) *ownerRun {
	r := &ownerRun{ctx: t.Context(), cluster: change.NewMemory(startTime)}
	store := r.cluster.Store
	var errs []error
	for who := range firstNewcomer {
		r.people[who] = teamPerson{key: record.RandomPublicKey(), exists: true, expiry: never, sessionEnd: never}
		if who == sharedMachine {
			errs = append(errs, r.addMachine(r.people[who].key, teamNames[who]))
		} else {
			errs = append(errs, errorOf(store.AddUser(r.ctx, r.people[who].key, teamNames[who], busRole(who == carelessAdmin))))
		}
	}
	errs = append(errs,
		errorOf(store.CreateRoom(r.ctx, teamRoom, r.people[permanentOwner].key, bus.RoomOptions{})),
		errorOf(store.SetIssuer(r.ctx, "prod", bus.IssuerSettings{URL: "https://kubernetes.example"}, false)),
		errorOf(change.SetSSO(r.ctx, store, teamGroups(bus.OwnerRights()))))
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}

	grant := &ownerOperation{plan: grantInTeam}
	for _, s := range []ownerStep{
		{op: grant, who: permanentOwner, minutes: never},
		{op: grant, who: temporaryOwner, minutes: 6 * hour},
		{op: grant, who: otherOwner, team: otherTeam, minutes: never},
		{op: grant, who: sharedMachine, rights: owner, minutes: never},
		{op: &ownerOperation{plan: signInToTeam}},
	} {
		if _, _, err := r.send(s); err != nil || r.failure != "" {
			t.Fatalf("%s: %v %s", r.log[len(r.log)-1], err, r.failure)
		}
	}

	r.log, r.accepted = nil, nil
	r.twin = &ownerRun{ownerModel: r.ownerModel, now: r.now, ctx: r.ctx, cluster: r.cluster.Fork(), expiries: slices.Clone(r.expiries)}
	return r
}

// addMachine adds a machine user whose key is disabled.
func (r *ownerRun) addMachine(key bus.UserKey, name bus.Handle) error {
	if _, err := r.cluster.Store.AddUser(r.ctx, key, name, bus.Member); err != nil {
		return err
	}
	return errorOf(r.cluster.Store.PatchUser(r.ctx, key, bus.UserPatch{Machine: new(true), DisableKey: true}))
}

func (r *ownerRun) storeFor(who int) *change.Store {
	key := r.people[who].key
	return r.cluster.Store.As(change.Caller{Name: key.NKey(), Key: key})
}

func (r *ownerRun) fail(format string, args ...any) {
	if r.failure == "" {
		r.failure = fmt.Sprintf(format, args...)
	}
}

// failureKind is the same for failures of one check in one operation.
func (r *ownerRun) failureKind() string {
	return r.lastOperation + " " + regexp.MustCompile(`^[^:]{0,40}`).FindString(r.failure)
}

// exploreOwners takes random steps until one fails. Each seed prefers one owner and one other person, because a fault
// needs several steps that concern each other.
func exploreOwners(t *testing.T, random *rand.Rand) (steps []ownerStep, r *ownerRun) {
	var choices []*ownerOperation
	for i, op := range ownerOperations {
		if op.isScoped || random.IntN(3) > 0 {
			choices = append(choices, slices.Repeat([]*ownerOperation{&ownerOperations[i]}, op.weight)...)
		}
	}
	oneOf := func(values ...int) int { return values[random.IntN(len(values))] }
	anybody := func() int { return 1 + random.IntN(len(teamNames)-1) }
	favouriteOwner := oneOf(permanentOwner, permanentOwner, temporaryOwner, groupOwner)
	favourite := oneOf(sharedPerson, sharedPerson, sharedMachine, favouriteOwner, anybody())

	for r = newOwnerRun(t); len(steps) < 60 && r.failure == ""; {
		s := ownerStep{
			op: choices[random.IntN(len(choices))], team: oneOf(ourTeam, ourTeam, otherTeam),
			rights:  [...]role{none, reader, reader, writer, writer, owner, owner}[random.IntN(7)],
			minutes: [...]modelTime{hour, 3 * hour, 12 * hour, 3 * day, never, never}[random.IntN(6)],
			variant: random.IntN(16), n: random.IntN(6),
		}
		newcomer := firstNewcomer + newcomersPerTeam*s.team + random.IntN(newcomersPerTeam)
		teamOwner := []int{favouriteOwner, otherOwner}[s.team]
		s.by = oneOf(teamOwner, teamOwner, teamOwner, teamOwner, carelessAdmin, carelessAdmin, permanentOwner, anybody())
		s.who = oneOf(favourite, favourite, newcomer, newcomer, anybody())
		if r.runStep(s) {
			steps = append(steps, s)
		}
	}
	return steps, r
}

// replayOwners runs steps in a new cluster, and returns how many it took to fail, or 0 if none fails.
func replayOwners(t *testing.T, steps []ownerStep) (*ownerRun, int) {
	r := newOwnerRun(t)
	for i, s := range steps {
		if r.runStep(s); r.failure != "" {
			return r, i + 1
		}
	}
	return r, 0
}

// runStep runs one step in the cluster and in its twin, and reports whether it applied to the current state.
func (r *ownerRun) runStep(s ownerStep) bool {
	if !s.op.isScoped {
		s.by = carelessAdmin
	}
	if !r.people[s.by].exists || r.user(s.by).KeyDisabled {
		return false
	}

	applies, response, err := r.send(s)
	if applies && r.twin != nil {
		r.compareWithTwin(s, response, err)
	}
	return applies
}

// send runs one step, and checks its effects.
func (r *ownerRun) send(s ownerStep) (applies bool, response any, err error) {
	earlierExpiries := r.expiries
	r.expiries = append(r.expiries, r.until(s))
	plan := s.op.plan(r, s)
	if plan == nil {
		r.expiries = earlierExpiries
		return false, nil, nil
	}
	r.log, r.lastOperation = append(r.log, plan.text), s.op.name
	before, peopleBefore := r.cluster.Fork(), r.people

	switch response, err = plan.do(); {
	case err == nil && plan.verdict == mustReject:
		r.fail("unibus did that, and the model forbids it")
	case err == nil:
		r.accepted = append(r.accepted, s.op.name)
		if plan.apply != nil {
			plan.apply()
		}
	case bus.CodeOf(err) == bus.Internal || bus.CodeOf(err) == bus.Unavailable || plan.verdict == mustAccept:
		r.fail("the model expects no such error: %v", err)
	default:
		r.log[len(r.log)-1] += " (rejected)"
	}

	if s.op.isScoped && !s.isByAdmin() {
		r.checkWrites(s, before)
	}
	r.checkOwnership(s, plan, before.State(), peopleBefore)
	if err != nil {
		r.expiries = earlierExpiries // fewer moments make the checks faster
	}
	r.advance()
	r.checkRecords()
	r.checkSecrets()
	return true, response, err
}

// advance lets a minute pass.
func (r *ownerRun) advance() {
	r.cancelInvites(r.now + 1)
	r.now++
	r.cluster.SetTime(*r.now.time())
}

func toJSON(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

// checkWrites checks that a request by somebody other than the admin has changed only the account's own parts.
func (r *ownerRun) checkWrites(s ownerStep, before *change.Memory) {
	if r.cluster.Writes() == before.Writes() {
		return
	}
	was, is := recordsOutside(before, s), recordsOutside(r.cluster, s)
	for _, key := range slices.Sorted(maps.Keys(is)) {
		if was[key] != is[key] && !isNewHomeUser(before, r.cluster, key, s.account()) {
			r.fail("a record has changed outside the account: %s was %s, and is %s", key, was[key], is[key])
		}
	}
}

// recordsOutside returns the cluster's records by subject, without the parts that belong to the step's account.
func recordsOutside(cluster *change.Memory, s ownerStep) map[string]string {
	records := map[string]string{}
	for _, bucket := range []string{stream.Users, stream.Invites, stream.Handles} {
		for _, stored := range cluster.Records(bucket) {
			var owned struct{ Home bus.AppAccount }
			_ = json.Unmarshal(stored.Value, &owned) // a record that isn't JSON has no home
			switch u, err := access.DecodeUser(stored); {
			case bucket == stream.Invites && owned.Home == s.account():
			case bucket == stream.Handles && strings.HasPrefix(stored.Key, string(s.account())+"-"): // the model judges the names
			case bucket == stream.Users && err == nil:
				records[stored.Key] = toJSON(withoutAccount(*u, s, cluster.State().Now))
			default:
				records[bucket+" "+stored.Key] = string(stored.Value)
			}
		}
	}
	return records
}

// withoutAccount returns u without the grants and logins for the step's account, and without the caller's own tokens for
// rooms. It marks what has stopped working, as any write may.
func withoutAccount(u record.User, s ownerStep, now time.Time) record.User {
	var tokens []record.LoginToken
	for _, t := range u.LoginTokens() {
		isOwnRoomToken := t.Account == "" && u.Handle == teamNames[s.by]
		if t.Ended = u.TokenEnd(t, now); t.Account != s.account() && !isOwnRoomToken {
			tokens = append(tokens, t)
		}
	}

	// A workload login that has ended gives up its name.
	workloads := slices.DeleteFunc(slices.Clone(u.WorkloadLogins()), func(w bus.WorkloadLogin) bool {
		return w.Account == s.account() || u.WorkloadEnd(w, now) != ""
	})
	grants := slices.DeleteFunc(slices.Clone(u.AccountGrants()), func(g record.AccountGrant) bool {
		return g.Account == s.account() && !g.IsByGroup()
	})
	u.Ownerships = nil // checkRecords compares what they say
	return u.WithAccountGrants(grants).WithLoginTokens(tokens).WithWorkloadLogins(workloads)
}

func isNewHomeUser(before, after *change.Memory, hexKey string, account bus.AppAccount) bool {
	key, _ := bus.ParseUserKey(hexKey) // no user has the zero key
	_, _, existed := before.State().User(key)
	u, _, _ := after.State().User(key)
	return !existed && u.Home == account
}

// checkOwnership checks that only the admin changes who is an owner, now or later, and that nobody gets a personal
// ownership that the admin didn't name.
func (r *ownerRun) checkOwnership(s ownerStep, plan *ownerPlan, before access.State, peopleBefore [len(teamNames)]teamPerson) {
	for who, p := range peopleBefore {
		was, _, _ := before.User(p.key)
		is := r.user(who)
		if was.Grants == is.Grants {
			continue // the record wasn't written
		}
		for team := range teamAccounts {
			for _, t := range r.moments() {
				grant, _ := grantAt(is, team, t)
				wasOwner, isPersonalOwner := hasOwnerRightsAt(was, team, t), grant.Owner && !grant.IsByGroup()
				switch {
				case !s.isByAdmin() && grant.Owner != wasOwner:
					r.fail("the request changes who is an owner: %s", teamNames[who])
				case isPersonalOwner && (s.op.name == "restore" || (!wasOwner && !plan.mayPromote)):
					r.fail("somebody has become an owner without being appointed: %s", teamNames[who])
				}
			}
		}
	}
}

// checkRecords compares homes, delegations, owners and invites with the model.
func (r *ownerRun) checkRecords() {
	state := r.cluster.State()
	for who, p := range r.people {
		u := r.user(who)
		if u.Home != p.home {
			r.fail("a home differs from the model's: that of %s is %q", teamNames[who], u.Home)
		}
		for team, account := range teamAccounts {
			if _, hasOwnGrant := u.OwnGrant(account, state.Now); hasOwnGrant && u.IsDelegated(account) != (p.control[team] == ownersToo) {
				r.fail("a delegation differs from the model's: %s in %s has %t", teamNames[who], account, u.IsDelegated(account))
			}
			if access.Owns(state, p.key, account) != r.owns(who, team) {
				r.fail("an ownership differs from the model's: %s in %s", teamNames[who], account)
			}
		}
	}

	for _, invite := range slices.Concat(r.invites[:]...) {
		isDead := invite.isOver || invite.isCancelled || r.now >= invite.until
		if isDead && r.cluster.Store.CheckInvite(r.ctx, invite.token, bus.UserKey{}) == nil {
			r.fail("an invite still works: that of %s for %s", teamNames[invite.creator], teamNames[invite.name])
		}
	}
}

// checkSecrets tries every credential of every home user, because an owner may hold any of them.
func (r *ownerRun) checkSecrets() {
	state, moments := r.cluster.State(), r.moments()
	for who, p := range r.people {
		if p.home == "" {
			continue
		}
		u := r.user(who)
		if role, _ := state.RoleOf(u); role != bus.Member || u.Account != nil || r.hasOwnerGrant(who, ourTeam) || r.hasOwnerGrant(who, otherTeam) {
			r.fail("a home user isn't a plain member: %s", toJSON(u))
		}

		for _, t := range moments {
			state.Now = *t.time()
			if what := findLoginBeyondHome(state, u); what != "" {
				r.fail("a home user's credential opens more than their home: %s, after %d minutes, with %s", u.Handle, t-r.now, what)
			}
		}
	}
}

// findLoginBeyondHome returns a login with one of u's credentials that leads to the rooms or to another account, or "".
func findLoginBeyondHome(state access.State, u record.User) string {
	userAccess, _ := state.Access(u.Key)
	if userAccess == nil {
		return ""
	}
	if len(userAccess.Rooms) > 0 {
		return "a membership"
	}

	credentials := []access.Login{{}}
	for _, token := range u.LoginTokens() {
		if token.Leaf && u.TokenEnd(token, state.Now) == "" {
			return "a leaf node's token"
		}
		credentials = append(credentials, access.Login{Token: token.ID})
	}
	for _, w := range u.WorkloadLogins() {
		credentials = append(credentials, access.Login{Workload: access.WorkloadSession{ID: w.ID, IssuedAt: state.Now.Unix(), Instance: "pod"}})
	}

	for _, attempt := range credentials {
		for _, attempt.Account = range []bus.AppAccount{"", teamAccounts[ourTeam], teamAccounts[otherTeam]} {
			if opened, _ := userAccess.ForLogin(attempt, state.Now); opened != nil {
				if granted, _ := opened.Account(); granted.Account != u.Home {
					return fmt.Sprintf("%+v", attempt)
				}
			}
		}
	}
	return ""
}

// compareWithTwin runs a step in the twin too, unless it is the other team's, and compares what the first team sees.
func (r *ownerRun) compareWithTwin(s ownerStep, response any, err error) {
	isOtherTeams := s.op.isScoped && s.team == otherTeam && !s.isByAdmin()
	var twinResponse any
	var twinErr error
	var applies bool
	if !isOtherTeams && r.twin.people[s.by].exists {
		applies, twinResponse, twinErr = r.twin.send(s)
	}
	if !applies {
		r.twin.advance()
	}

	// Whether a name exists is no secret, and neither is a user whom the admin has released or moved.
	concernsOtherTeamsUser := slices.ContainsFunc([]int{s.by, s.who, s.loginUser()}, func(who int) bool { return r.people[who].exists != r.twin.people[who].exists })
	isSame := applies && (err == nil) == (twinErr == nil)
	switch {
	case isOtherTeams:
	case concernsOtherTeamsUser && (err != nil || r.people[s.who].home == teamAccounts[otherTeam]) && (!applies || twinErr != nil):
	case !isSame && (s.isByAdmin() || concernsOtherTeamsUser):
		r.twin = nil
		return
	case !s.isByAdmin() && describeResponse(response, err) != describeResponse(twinResponse, twinErr):
		r.fail("a response depends on the other team:\n     %s\n     %s", describeResponse(response, err), describeResponse(twinResponse, twinErr))
	}

	if seen, seenInTwin := r.readAsOwner(), r.twin.readAsOwner(); seen != seenInTwin {
		r.fail("the lists depend on the other team:\n%s\n\n%s", seen, seenInTwin)
	}
	if r.twin.failure != "" {
		r.fail("in the twin, %s", r.twin.failure)
	}
}

// randomValues matches keys, IDs and revisions, which differ between a cluster and its twin.
var randomValues = regexp.MustCompile(`U[A-Z2-7]{55}|[0-9a-f]{16,64}|"revision":\d+`)

func describeResponse(response any, err error) string {
	text := toJSON(response)
	if rejection, isRejected := errors.AsType[*bus.Error](err); isRejected {
		text = fmt.Sprint(rejection.Code, " ", rejection, " ", rejection.Hint)
	}
	return randomValues.ReplaceAllString(text, "")
}

// readAsOwner returns the rows of the first account's lists.
func (r *ownerRun) readAsOwner() string {
	state := r.cluster.State()
	grants, _, _ := access.ListGrants(state, bus.GrantQuery{Account: shop, All: true}, access.Page{})
	tokens, _, _ := access.ListLoginTokens(state, bus.LoginTokenQuery{Account: shop}, access.Page{})
	workloads, _, _ := access.ListWorkloadLogins(state, bus.WorkloadQuery{Account: shop}, access.Page{})

	rows := slices.Concat(describeRows(grants), describeRows(tokens), describeRows(workloads))
	slices.Sort(rows)
	return strings.Join(rows, "\n")
}

func describeRows[Row any](rows []Row) (texts []string) {
	for _, row := range rows {
		texts = append(texts, describeResponse(row, nil))
	}
	return texts
}
