package access

import (
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/term"
)

// A terminal, a pipe and the JSON output describe the steps and notes of a plan in the same words.
func TestStepsHaveOneWording(t *testing.T) {
	s := clusterWithSettings(t)
	s.Users[2].ExpiresAt = new(testNow.AddDate(0, 1, 0)) // carl
	_, keys := testState(t)
	for _, c := range []struct{ file, want string }{
		{"users: {bob: {role: admin, key: " + s.Users[1].SignPub.NKey() + "}}", "make bob an admin"},
		{"users: {ann: {role: member}}", "make ann a member"},
		{"users: {new: {key: " + keys["new"] + "}}", "add user new as member"},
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
		plan, err := planOf(c.file, s, Options{})
		if err != nil {
			t.Errorf("%s: %v", c.file, err)
			continue
		}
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
