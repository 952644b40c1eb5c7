package access

import (
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/term"
)

// A terminal shows the steps and notes of a plan in the glossary's words. A pipe and the JSON output keep the released text.
func TestStepsAreRewordedOnlyForTerminals(t *testing.T) {
	s := clusterWithSettings(t)
	s.Users[2].ExpiresAt = new(testNow.AddDate(0, 1, 0)) // carl
	_, keys := testState(t)
	for _, c := range []struct{ file, released, current string }{
		{"users: {bob: {role: admin, key: " + s.Users[1].SignPub.NKey() + "}}", "make bob a admin", "make bob an admin"},
		{"users: {ann: {role: member}}", "make ann a member", "make ann a member"},
		{"users: {new: {key: " + keys["new"] + "}}", "add new, member", "add user new as member"},
		{"users: {zoe: {expires: 2027-01-22}}", "invite zoe, member until 2027-01-22", "invite zoe as member until 2027-01-22"},
		{"users: {bob: {budget: 5}}", "set the budget of bob to 5", "set the quota multiplier of bob to 5"},
		{"users: {carl: {expires: never}}", "end the access of carl: never", "remove the expiry of carl"},
		{"users: {bob: {expires: 2027-03-01}}", "end the access of bob: 2027-03-01", "set the expiry of bob to 2027-03-01"},
		{"rooms: {lab: {members: {ann: owner}}}", "make room lab, owned by ann", "create room lab, owned by ann"},
		{"rooms: {plain: {durable: true}}", "make room plain durable, for good", "make room plain durable "},
		{"rooms: {plain: {description: news}}", "describe room plain", "set the description of room plain"},
		{"rooms: {alerts: {durable: true, hooks: {ci: {}}}}", "make hook ci of room alerts", "create hook ci of room alerts"},
		{
			"rooms: {plain: {grant_to: alerts}}",
			"let the members of room alerts into room plain when they ask", "approve requests for room plain from members of alerts",
		},
		{
			`rooms: {ops: {durable: true, grant_to: ""}}`,
			"stop letting the members of room plain into room ops", "stop approving requests for room ops from members of plain",
		},
		{
			"rooms: {alerts: {durable: true, hooks: {ci: {reads: true}}}}",
			"hook ci reads room alerts, so an owner of the room makes it: unibusctl",
			"hook ci is a read token, which an owner of room alerts must create: unibusctl",
		},
	} {
		plan, err := planOf(c.file, s, Options{})
		if err != nil {
			t.Errorf("%s: %v", c.file, err)
			continue
		}
		check := func(want string, newConsole func(out *strings.Builder) term.Console) {
			var out strings.Builder
			a := applier{Console: new(newConsole(&out))}
			if err := a.printPlan(plan); err != nil || !strings.Contains(out.String(), want) {
				t.Errorf("%s: %q, %v; want %q", c.file, &out, err, want)
			}
		}
		check(c.current, func(out *strings.Builder) term.Console {
			return term.Console{Out: term.NewTerminalScreen(out, 200), Err: term.NewTerminalScreen(out, 200)}
		})
		check(c.released, func(out *strings.Builder) term.Console {
			return term.Console{Out: term.NewScreen(out), Err: term.NewScreen(out)}
		})
		check(c.released, func(out *strings.Builder) term.Console {
			return term.Console{Out: term.NewTerminalScreen(out, 200), Err: term.NewScreen(new(strings.Builder)), JSON: true}
		})
	}
}
