package accessapply

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
)

// newTestState returns a cluster with the admins ann and root, and the members bob and carl, whose access expires.
func newTestState() accessplan.State {
	s := accessplan.State{Now: time.Date(2026, 12, 22, 20, 0, 0, 0, time.UTC), Caller: "root"}
	for _, name := range []bus.Handle{"ann", "bob", "carl", "root"} {
		s.Users = append(s.Users, bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: name, Role: bus.Member, Status: bus.Active})
	}
	s.Users[0].Role, s.Users[3].Role = bus.Admin, bus.Admin
	s.Users[2].ExpiresAt = new(s.Now.AddDate(0, 1, 0))
	s.Rooms = []bus.RoomDetail{
		{Room: "ops", Status: bus.RoomActive, Durable: true, GrantTo: "plain"},
		{Room: "plain", Status: bus.RoomActive},
		{Room: "alerts", Status: bus.RoomActive, Durable: true},
	}
	return s
}

// planWithEffects plans the access file text, for a cluster whose preview says that the first step has these effects.
func planWithEffects(t *testing.T, text string, s accessplan.State, effects ...bus.UserEffect) accessplan.Plan {
	t.Helper()
	f, err := accessfile.Parse(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	plan, err := accessplan.MakePlan(f, s, accessplan.Options{Preview: func(request bus.PlanRequest) (bus.PlanPreview, error) {
		changes := make([]bus.ChangePreview, len(request.Changes))
		changes[0].Effects = effects
		return bus.PlanPreview{Changes: changes}, nil
	}})
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return plan
}

// A pipe gets only the descriptions of steps, and stderr what they lack. With --verbose, stderr gets every step.
func TestPipeKeepsItsLines(t *testing.T) {
	s := newTestState()
	mayPublish := func(patterns ...string) []bus.GrantInfo {
		return []bus.GrantInfo{{Handle: "bob", Account: "shop", Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: patterns}}}
	}
	s.Grants = mayPublish("a", "b")
	narrows := impact.ConsequencesOf(bus.UserAccess{Grants: s.Grants}, bus.UserAccess{Grants: mayPublish("a")}, s.Now)
	p := planWithEffects(t, "version: 3\naccounts: {shop: {users: {bob: {publish: {allow: [a]}}}}, ci: {users: {bob: full}}}", s,
		bus.UserEffect{User: s.Users[1], Consequences: narrows})

	const (
		stdout = "- grant account shop to bob: allow publish a\n+ grant account ci to bob: full  [widens access]\n"
		stderr = "~ change the grant of bob for account shop  [narrows access]\n|   - allow publish b\n"
	)
	for isVerbose, want := range map[bool]string{false: stderr, true: stderr + "+ grant account ci to bob: full  [widens access]\n"} {
		var out, errw bytes.Buffer
		a := applier{Console: &term.Console{Out: term.NewScreen(&out), Err: term.NewScreen(&errw), Verbose: isVerbose}, file: accessfile.File{Version: accessfile.Version3}}
		for _, step := range p.Steps {
			if err := a.appendAndPrintStep(step); err != nil {
				t.Fatal(err)
			}
		}
		if out.String() != stdout || errw.String() != want {
			t.Errorf("verbose %t:\n%s\nstderr:\n%s", isVerbose, &out, &errw)
		}
	}
}

// A terminal, a pipe and the JSON output describe the steps and notes of a plan in the same words.
func TestStepsHaveOneWording(t *testing.T) {
	s := newTestState()
	for _, c := range []struct{ file, want string }{
		{"users: {bob: {role: admin, key: " + s.Users[1].SignPub.NKey() + "}}", "make bob an admin"},
		{"users: {ann: {role: member}}", "make ann a member"},
		{"users: {new: {key: " + record.RandomPublicKey().NKey() + "}}", "add user new as member"},
		{"users: {zoe: {expires: 2027-01-22}}", "invite zoe as member until 2027-01-22"},
		{"users: {bob: {budget: 5}}", "set the quota multiplier of bob to 5"},
		{"users: {carl: {expires: never}}", "remove the expiry of carl"},
		{"users: {bob: {expires: 2027-03-01}}", "set the expiry of bob to 2027-03-01"},
		{"rooms: {lab: {members: {ann: owner}}}", "create room lab, owned by ann"},
		{"rooms: {plain: {durable: true}}", "make room plain durable"},
		{"rooms: {plain: {description: news}}", "set the description of room plain"},
		{"rooms: {alerts: {durable: true, hooks: {ci: {}}}}", "create hook ci of room alerts"},
		{
			"rooms: {plain: {grant_to: alerts}}",
			"approve requests for room plain from members of alerts",
		},
		{
			`rooms: {ops: {durable: true, grant_to: ""}}`,
			"stop approving requests for room ops from members of plain",
		},
		{
			"rooms: {alerts: {durable: true, hooks: {ci: {reads: true}}}}",
			"hook ci is a read token, which an owner of room alerts must create: unibusctl",
		},
	} {
		plan := planWithEffects(t, c.file, s)
		check := func(newConsole func(out *strings.Builder) term.Console) {
			var out strings.Builder
			a := applier{Console: new(newConsole(&out))}
			if err := a.printPlan(plan); err != nil || !strings.Contains(out.String(), c.want) {
				t.Errorf("%s: %q, %v; want %q", c.file, &out, err, c.want)
			}
		}
		check(func(out *strings.Builder) term.Console {
			return term.Console{Out: term.NewTerminalScreen(out, 200), Err: term.NewTerminalScreen(out, 200)}
		})
		check(func(out *strings.Builder) term.Console {
			return term.Console{Out: term.NewScreen(out), Err: term.NewScreen(out)}
		})
		check(func(out *strings.Builder) term.Console {
			return term.Console{Out: term.NewTerminalScreen(out, 200), Err: term.NewScreen(new(strings.Builder)), JSON: true}
		})
	}
}
