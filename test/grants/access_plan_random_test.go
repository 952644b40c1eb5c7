package grants

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// For random clusters and files, with users of single sign-on, tokens and temporary admins:
//
//   - an export followed by apply --prune changes nothing;
//   - apply makes all of a file, or refuses it and changes nothing;
//   - the plan names each right that then begins, changes or ends, with its outcome, and exactly the secrets that end.
//
// The records and the rules of internal/control/access are the judge, and not impact.ConsequencesOf, which the plan asks.
func TestPlansPredictRandomChanges(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	seed, rounds := tier.Seed(t), 60
	if cluster.Full {
		rounds = 150
	}
	r := &planRun{planWorld: newPlanWorld(t), Rand: rand.New(rand.NewPCG(seed, 0)), t: t, counts: map[string]int{}}
	r.setUp()
	for round := 0; round < rounds && !t.Failed(); round++ {
		r.replenish()
		for range 8 {
			r.changeByHand()
		}
		r.checkRound()
	}
	t.Logf("%v", r.counts)
	for _, event := range []string{
		"token ends", "room changes", "account changes", "role changes", "a group changes a user",
		"applied by temp", "forbidden to temp", "forbidden to audrey",
	} {
		if r.counts[event] == 0 && seed == tier.DefaultSeed {
			t.Errorf("it never happened: %s", event)
		}
	}
}

// planRun is a cluster that admins change by hand and by files. Neither touches the three callers.
type planRun struct {
	planWorld
	*rand.Rand
	t       *testing.T
	callers map[string]*team.Person
	people  []*team.Person // all who are not revoked
	serial  int
	counts  map[string]int
}

var (
	planRooms    = []bus.RoomID{"fleet", "secrets", "log"}
	planAccounts = []bus.AppAccount{"shop", "ci"}
	planGroups   = []string{"dev", "ops"}
	planRoles    = []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner}
	planRights   = []bus.AccountRights{
		{Mode: bus.AccountFull},
		{Mode: bus.AccountSubscribeOnly},
		{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"a.>", "b"}}},
		{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"b"}}, Subscribe: bus.SubjectPatterns{Deny: []string{"c"}}},
		{Mode: bus.AccountPatterns, Presets: []bus.Preset{"write-bucket:home-{handle}", "call:a"}, Inbox: bus.PrivateInbox},
		{Mode: bus.AccountPatterns, Presets: []bus.Preset{"call:a"}, Inbox: bus.PrivateInbox},
		{Mode: bus.AccountPatterns, Responses: bus.NewResponses(2, 0), Subscribe: bus.SubjectPatterns{Allow: []string{"a.{handle} workers"}}},
	}
)

func oneOf[T any](r *planRun, choices ...T) T { return choices[r.IntN(len(choices))] }

// someExpiry returns none, or a time before or after that of the temporary admin.
func (r *planRun) someExpiry() *time.Time {
	days := oneOf(r, 0, 0, 5, 20)
	if days == 0 {
		return nil
	}
	return new(time.Now().UTC().Truncate(time.Hour).Add(time.Duration(days) * 24 * time.Hour))
}

func (r *planRun) newPerson(prefix string) *team.Person {
	r.serial++
	return team.NewPerson(r.t, fmt.Sprint(prefix, r.serial))
}

func (r *planRun) setUp() {
	r.callers = map[string]*team.Person{
		"admin": r.Admin, "temp": r.RegisterViaAPI(r.t, "temp", bus.Admin), "audrey": r.RegisterViaAPI(r.t, "audrey", bus.Auditor),
	}
	r.must(r.t, "user", "set", "temp", "--expires", "10d", "--yes")
	r.run(r.t, 0, "", fmt.Sprintf("sso: {issuer: '%s', client: unibus, groups: {dev: {fleet: writer}, ops: {fleet: reader, log: owner}}}\n", r.issuer)+
		"rooms: {log: {durable: true, members: {admin: owner}}}\naccounts: {shop: {groups: {dev: full}}, ci: {groups: {ops: subscribe-only}}}", "--yes")
}

// try makes a change that the rules may refuse.
func (r *planRun) try(do func(ctx context.Context) (change.Result, error)) {
	r.CurrentView()
	if _, err := do(r.t.Context()); bus.CodeOf(err) == bus.Internal {
		r.t.Logf("by hand: %v", err)
	}
}

// replenish keeps the cluster at four people with a key and three who sign in.
func (r *planRun) replenish() {
	state := r.CurrentView().State()
	missing := map[bool]int{false: 4, true: 3}
	r.people = slices.DeleteFunc(r.people, func(p *team.Person) bool {
		u, _, exists := state.User(p.Key())
		if !exists || u.Status == bus.Revoked {
			return true
		}
		missing[u.Kind().UsesSSO()]--
		return false
	})
	for range missing[false] {
		r.serial++
		r.people = append(r.people, r.AddUser(fmt.Sprint("u", r.serial)))
	}
	for range missing[true] {
		p := r.newPerson("s")
		r.try(func(ctx context.Context) (change.Result, error) { return r.signIn(ctx, p, planGroups[r.IntN(2):]...) })
		r.people = append(r.people, p)
	}
}

func (r *planRun) changeByHand() {
	p, room, account := oneOf(r, r.people...), oneOf(r, planRooms...), oneOf(r, planAccounts...)
	k := p.Key()
	self := r.Store.As(change.Caller{Name: k.NKey(), Key: k})
	r.try(func(ctx context.Context) (res change.Result, err error) {
		switch r.IntN(16) {
		case 0, 1, 2:
			c := record.GrantExactly(oneOf(r, planRights...))
			c.ExpiresAt = r.someExpiry()
			c.Expires, c.Temporary = c.ExpiresAt != nil, r.IntN(2) == 0
			return r.Store.GrantAccount(ctx, account, k, c)
		case 3:
			return r.Store.RevokeAccount(ctx, account, k)
		case 4, 5, 6, 7:
			_, token := record.GenerateLoginToken()
			_, res, err = oneOf(r, r.Store, self).AddLoginToken(ctx, k, token, bus.NewLoginToken{Account: oneOf(r, account, account, "")})
		case 8, 9:
			topics := oneOf(r, nil, nil, &bus.TopicPermissions{Subscribe: []string{"b", "a.>"}})
			return r.Store.AdmitMember(ctx, room, k, bus.MemberGrant{Role: oneOf(r, planRoles...), ExpiresAt: r.someExpiry(), Topics: topics})
		case 10:
			return r.Store.RemoveMember(ctx, room, k)
		case 11:
			return r.Store.PatchUser(ctx, k, oneOf(r, bus.UserPatch{Machine: new(true)}, bus.UserPatch{Machine: new(true)}, bus.UserPatch{Role: new(bus.Admin)}))
		case 12:
			return r.Store.ResumeUser(ctx, k)
		case 13:
			_, err = self.CreateHook(ctx, "log", record.RandomPublicKey(), bus.NewHook{Name: bus.HookName(r.newPerson("h").Name), Reads: true})
		case 14:
			_, err = self.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Handle: oneOf(r, "", bus.Handle(r.newPerson("i").Name))})
		case 15:
			if strings.HasPrefix(p.Name, "s") {
				return r.signIn(ctx, p, oneOf(r, planGroups, planGroups[:1], planGroups[1:])...)
			}
		}
		return res, err
	})
}

// entryAt returns the mapping at a path of a file, and creates it if need be.
func entryAt(file dict, path ...any) dict {
	for _, step := range path {
		name := fmt.Sprint(step)
		if _, exists := file[name].(dict); !exists {
			file[name] = dict{}
		}
		file = file[name].(dict)
	}
	return file
}

func (r *planRun) someGrant() dict {
	rights := oneOf(r, planRights...).WithExplicitAllowAll()
	if rights.Mode != bus.AccountPatterns {
		return dict{"access": rights.Mode}
	}
	entry := dict{}
	if !rights.Publish.IsZero() {
		entry["publish"] = rights.Publish
	}
	if len(rights.Presets) > 0 {
		entry["presets"] = rights.Presets
		entry["private_inbox"] = rights.Inbox != ""
	}
	if !rights.Responses.IsZero() {
		entry["responses"] = rights.Responses.Text()
	}
	if !rights.Subscribe.IsZero() {
		entry["subscribe"] = rights.Subscribe
	}
	return entry
}

// edit makes one random change in an exported file.
func (r *planRun) edit(file dict) {
	p, room, account, group := oneOf(r, r.people...), oneOf(r, planRooms...), oneOf(r, planAccounts...), oneOf(r, planGroups...)
	user := func() dict {
		entry := entryAt(file, "users", p.Name)
		entry["key"] = p.Key().NKey()
		return entry
	}
	end := "never"
	if t := r.someExpiry(); t != nil {
		end = t.Format(time.RFC3339)
	}
	switch r.IntN(20) {
	case 0:
		delete(entryAt(file, "users"), p.Name)
	case 1, 2:
		user()["machine"] = r.IntN(3) == 0
	case 3:
		user()["status"] = oneOf(r, bus.Suspended, bus.Suspended, bus.Active, bus.Revoked)
	case 4:
		user()["role"] = oneOf(r, bus.Member, bus.Member, bus.Auditor, bus.Admin)
	case 5:
		user()["expires"] = end
	case 6:
		newcomer := r.newPerson("n")
		entryAt(file, "users")[newcomer.Name] = oneOf(r, dict{}, dict{"key": newcomer.Key().NKey()}, dict{"expires": end})
		entryAt(file, "rooms", room, "members")[newcomer.Name] = "reader"
	case 7, 8, 9:
		line := string(oneOf(r, planRoles...))
		if end != "never" {
			line += " until " + end
		}
		entryAt(file, "rooms", room, "members")[p.Name] = line + oneOf(r, "", ", all topics", ", all topics", ", subscribe a.>")
	case 10:
		delete(entryAt(file, "rooms", room, "members"), p.Name)
	case 11, 12, 13:
		entry := r.someGrant()
		entry["expires"] = oneOf(r, end, end, end, "2020-01-01")
		if entry["access"] == bus.AccountFull && entry["expires"] != "never" && r.IntN(2) == 0 {
			entry["then"] = dict{"access": bus.AccountSubscribeOnly}
		}
		entryAt(file, "accounts", account, "users")[p.Name] = entry
	case 14:
		delete(entryAt(file, "accounts", account, "users"), p.Name)
	case 15:
		entryAt(file, "accounts", account, "groups")[group] = r.someGrant()
	case 16:
		delete(entryAt(file, "accounts", account, "groups"), group)
	case 17:
		entryAt(file, "sso", "groups", group)[string(room)] = oneOf(r, planRoles...)
	case 18:
		delete(entryAt(file, "sso", "groups", group), string(room))
		entryAt(file, "sso")["auditors"] = planGroups[:r.IntN(2)]
	case 19: // a file need not name every room that it changes
		delete(entryAt(file, "rooms"), string(room))
	}
}

// facts has what the records give: "room ann fleet" and "account ann shop" with their terms, "role ann", "login ann"
// and each secret that works, such as "token 0123".
type facts map[string]string

func describeTime(t *time.Time) string {
	if t == nil {
		return ""
	}
	return " until " + t.UTC().Format(time.RFC3339)
}

func describeMembership(m record.Membership) string {
	text := string(m.Role) + describeTime(m.ExpiresAt)
	if m.Afterwards != "" {
		text += " then " + string(m.Afterwards)
	}
	if m.Topics != nil {
		text += ", " + m.Topics.String()
	}
	return text
}

func describeRights(rights bus.AccountRights, expiry *time.Time, isByGroup bool) string {
	words := strings.FieldsFunc(rights.String(), func(r rune) bool { return r == ' ' || r == ',' })
	slices.Sort(words)
	return fmt.Sprint(words, describeTime(expiry), " by group: ", isByGroup)
}

func (r *planRun) readFacts() facts {
	state := r.CurrentView().State()
	all := facts{}
	for _, u := range state.Users() {
		name := string(u.Handle)
		if u.Kind().IsHook() {
			if u.ActiveAt(state.Now) && !access.HookInfo(state, u).Stopped {
				all["hook "+string(u.Hook.Name)] = "works"
			}
			continue
		}
		role, _ := state.RoleOf(u.User)
		all["role "+name] = string(role)
		all["login "+name] = fmt.Sprint(u.Status, u.ActiveAt(state.Now), describeTime(access.FixedExpiry(u.User)))
		for _, t := range u.LoginTokens() {
			if u.TokenEnd(t, state.Now) == "" {
				all["token "+t.ID] = "works"
			}
		}
		for _, g := range u.ValidGrants(state.Now) {
			all[fmt.Sprintf("account %s %s", name, g.Account)] = describeRights(g.AccountRights, g.ExpiresAt, g.IsByGroup())
		}
		for _, m := range state.MembershipsOf(u.Key) {
			if m.Status == bus.Present {
				all[fmt.Sprintf("room %s %s", name, m.Room)] = describeMembership(m.Membership)
			}
		}
	}
	invites, err := r.Store.Invites(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	for _, i := range invites {
		if i.Status == bus.InviteOpen && i.Dead == "" {
			all["invite "+i.ID] = "works for " + string(i.Handle)
		}
	}
	return all
}

// shownPlan is the JSON of a plan.
type shownPlan struct {
	Blocked string
	Steps   []struct {
		What         string
		Irreversible bool
		Effects      []struct {
			User  string
			Role  *struct{ After string }
			Rooms []struct{ Room, After string }
			bus.Consequences
		}
	}
}

// prediction is what a plan says.
type prediction struct {
	outcomes facts           // "" for what ends
	byGroups map[string]bool // the outcome is that of a change of the groups
	texts    string
}

func (r *planRun) predictionOf(plan shownPlan) prediction {
	p := prediction{outcomes: facts{}, byGroups: map[string]bool{}}
	for _, step := range plan.Steps {
		p.texts += step.What + "\n"
		isOfGroups := strings.Contains(step.What, "update the single sign-on settings")
		set := func(fact, outcome string) { p.outcomes[fact], p.byGroups[fact] = outcome, isOfGroups }
		for _, e := range step.Effects {
			if isOfGroups {
				r.counts["a group changes a user"]++
			}
			if e.Role != nil {
				set("role "+e.User, e.Role.After)
			}
			for _, d := range e.Rooms {
				set(fmt.Sprintf("room %s %s", e.User, d.Room), d.After)
			}
			for _, d := range e.Grants {
				outcome := ""
				if g := d.After; g != nil {
					outcome = describeRights(g.AccountRights, g.ExpiresAt, g.GrantedBy == bus.SSOActor)
				}
				set(fmt.Sprintf("account %s %s", e.User, d.Account), outcome)
			}
			for _, t := range e.Ended.Tokens {
				set("token "+t.ID, "")
			}
			for _, h := range e.Ended.Hooks {
				set("hook "+string(h.Name), "")
			}
			for _, i := range e.Ended.Invites {
				set("invite "+i.ID, "")
			}
			if ends := len(e.Ended.Tokens)+len(e.Ended.Hooks)+len(e.Ended.Invites) > 0; ends && !step.Irreversible {
				r.t.Errorf("%q ends secrets, and is not marked", step.What)
			}
		}
	}
	return p
}

// isInText reports whether a step's own text names a change that has no entry among the effects.
func (p prediction) isInText(fact, before, after string) bool {
	kind, name, _ := strings.Cut(fact, " ")
	has := func(formats ...string) bool {
		return slices.ContainsFunc(formats, func(format string) bool { return strings.Contains(p.texts, strings.ReplaceAll(format, "%s", name)) })
	}
	switch kind {
	case "login":
		return has("add user %s as ", "suspend %s\n", "revoke %s\n", "resume %s\n", "remove the expiry of %s\n", "set the expiry of %s to ")
	case "role":
		return has("add user %s as " + after)
	case "hook":
		return has("revoke hook %s ")
	case "invite":
		name = strings.TrimPrefix(before+after, "works for ")
		return has("invite %s as ", "withdraw the invite of %s\n") || (before == "" && p.endsInvites())
	}
	return false
}

// endsInvites reports whether the plan ends an invite with its admin. The same run then creates it again, if the file has it.
func (p prediction) endsInvites() bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(p.outcomes)), func(fact string) bool { return strings.HasPrefix(fact, "invite ") })
}

func (r *planRun) checkRound() {
	t := r.t
	before := r.readFacts()
	exported := r.must(t, "access", "export", "--json")
	if same := r.apply(t, writeAccessFile(t, exported), "--prune", "--yes"); len(same.Steps) > 0 || !maps.Equal(before, r.readFacts()) {
		t.Fatalf("the export changes its own cluster: %+v\n%s", same.Steps, exported)
	}
	var file dict
	if err := json.Unmarshal([]byte(exported), &file); err != nil {
		t.Fatal(err)
	}
	caller := oneOf(r, "admin", "admin", "admin", "admin", "temp", "temp", "temp", "audrey")
	for range map[bool]int{true: 2, false: 5}[caller == "temp"] {
		r.edit(file)
	}
	text, err := json.Marshal(file)
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"apply", writeAccessFile(t, string(text)), "--json", "--identity", r.callers[caller].SeedFile(t), oneOf(r, "--prune=100", "--prune=100", "--prune=false")}
	run := func(more ...string) cluster.Result {
		return team.RetryCommand(func() cluster.Result { return r.CLI(slices.Concat(args, more)...) })
	}
	shown, done := run(), run("--yes", "--secrets-out=-")
	after := r.readFacts()
	defer func() {
		if t.Failed() {
			t.Logf("%s applies %s\nthe plan: %s%s\nthe run: exit %d: %s", caller, text, shown.Stdout, shown.Stderr, done.Code, done.Stderr)
		}
	}()
	var plan shownPlan
	if err := json.Unmarshal([]byte(shown.Stdout), &plan); err != nil && shown.Code == 0 {
		t.Fatal(err)
	}
	switch isRefused := shown.Code != 0 || plan.Blocked != ""; {
	case isRefused && (done.Code != 1 || !maps.Equal(before, after)):
		t.Error("a refused file has changed something, or has not ended with 1")
	case plan.Blocked != "":
		r.counts["forbidden to "+caller]++
	case isRefused:
		r.counts["refused"]++
	case done.Code != 0:
		t.Error("the plan has passed, and the run has failed")
	default:
		r.counts["applied by "+caller]++
		r.compare(r.predictionOf(plan), before, after, strings.Contains(done.Stderr, "comparing the state with the file again"))
	}
}

// compare checks a prediction against what has happened. isReplanned says that the run has made further steps, as it does to give a
// person of the file what their group has just lost.
func (r *planRun) compare(p prediction, before, after facts, isReplanned bool) {
	all := maps.Clone(before)
	maps.Copy(all, after)
	maps.Copy(all, p.outcomes)
	for _, fact := range slices.Sorted(maps.Keys(all)) {
		kind, _, _ := strings.Cut(fact, " ")
		outcome, isNamed := p.outcomes[fact]
		if before[fact] != after[fact] {
			r.counts[kind+map[bool]string{true: " ends", false: " changes"}[kind == "token"]]++
		}
		// The API does not show who is kept out of a group's room or account by hand, so a plan may name more
		// access than such a user gets.
		isHeldBack := p.byGroups[fact] && outcome != "" && kind != "role" && r.isHeldBackByHand(fact)
		isRestored := p.byGroups[fact] && isReplanned
		switch {
		case isNamed && (outcome == after[fact] || isHeldBack || isRestored):
		case isNamed:
			r.t.Errorf("%s was %q and is %q, but the plan says %q", fact, before[fact], after[fact], outcome)
		case before[fact] == after[fact], p.isInText(fact, before[fact], after[fact]):
		case r.isRevoked(fact): // their records follow the groups, and give nothing
		default:
			r.t.Errorf("%s was %q and is %q, which the plan does not say", fact, before[fact], after[fact])
		}
	}
}

func (r *planRun) isRevoked(fact string) bool {
	words := strings.Fields(fact)
	isRight := words[0] == "room" || words[0] == "account" || words[0] == "role"
	return isRight && r.user(r.t, bus.Handle(words[1])).Status == bus.Revoked
}

// isHeldBackByHand reports whether an admin has removed, revoked or limited the user of a fact about a room or an account.
func (r *planRun) isHeldBackByHand(fact string) bool {
	words := strings.Fields(fact)
	u := r.user(r.t, bus.Handle(words[1]))
	if words[0] == "room" {
		return access.RemovedBy(r.View.State(), bus.RoomID(words[2]), u.Key) != ""
	}
	own, _ := u.OwnGrant(bus.AppAccount(words[2]), time.Now())
	return own.RevokedBy != "" || own.LimitsGroup
}
