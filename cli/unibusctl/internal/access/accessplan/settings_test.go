package accessplan

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// clusterWithSettings is testState plus every setting that version 1 exports left out.
func clusterWithSettings(t *testing.T) State {
	t.Helper()
	s, _ := testState(t)
	end := testNow.Add(time.Hour)
	s.Users[1].Budget = 3 // bob
	ops := &s.Rooms[0]
	ops.GrantTo = "plain"
	ops.Retention = new(bus.Retention{MaxBytes: 64 << 20, MaxAgeSeconds: 86400}.WithDefaults())
	ops.Members = append(ops.Members,
		bus.MemberInfo{Handle: "carl", Role: bus.Writer, Status: bus.Invited, UserStatus: bus.Active},
		bus.MemberInfo{Handle: "crowd-a", Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active, ExpiresAt: &end, Through: "plain"})
	s.Hooks[0].Signed = true
	s.Invites[0].Access, s.Invites[1].Access = 30*86400, 30*86400
	return s
}

func planOf(text string, s State, o Options) (Plan, error) {
	f, err := accessfile.Parse(strings.NewReader(text))
	if err != nil {
		return Plan{}, err
	}
	return makeTestPlan(f, s, o)
}

// stepsOf lists the steps, with a minus before those that take access away.
func stepsOf(p Plan) (steps []string) {
	for _, step := range p.Steps {
		steps = append(steps, map[bool]string{true: "-"}[step.Revokes]+step.Description)
	}
	return steps
}

func TestPlanOfSettings(t *testing.T) {
	const stop = "-stop approving requests for room ops from members of plain"
	for file, want := range map[string]struct {
		steps       []string
		differences int
		note, err   string
	}{
		// As an earlier release exported it: what it left out stays.
		"users: {bob: {}, pat: {}}\nrooms: {ops: {durable: true, members: {carl: writer}}, alerts: {durable: true, hooks: {backup: {}}}}": {
			note: "room ops lets the members of room plain in, which the file does not say",
		},
		"version: 2\nusers: {bob: {}}\nrooms: {ops: {durable: true}}":       {steps: []string{"-set the quota multiplier of bob to 1", stop}},
		"version: 2\nrooms: {alerts: {durable: true, hooks: {backup: {}}}}": {differences: 1, note: "differs in topic, template, signed"},
		"version: 2\nrooms: {ops: {durable: true, grant_to: plain, members: {carl: writer}}}": {
			steps: []string{"make carl writer of room ops"}, // he is only invited
		},
		"version: 4\nusers: {bob: {}}": {err: "the file has version 4"},

		"rooms: {ops: {durable: true, grant_to: ''}}":     {steps: []string{stop}},
		"rooms: {ops: {durable: true, grant_to: alerts}}": {steps: []string{stop, "approve requests for room ops from members of alerts"}},
		"rooms: {plain: {grant_to: zoo}, zoo: {members: {ann: owner}}}": {
			steps: []string{"create room zoo, owned by ann", "approve requests for room plain from members of zoo"},
		},
		"rooms: {plain: {grant_to: old}}":                  {err: "archived or does not exist"},
		"rooms: {plain: {grant_to: plain}}":                {err: "names the room itself"},
		"rooms: {vault: {encrypted: true, grant_to: ops}}": {err: "cannot have grant_to"},

		"rooms: {ops: {durable: true, retention: {max_bytes: 65536KiB, max_age: 24h}}}": {},
		"rooms: {ops: {durable: true, retention: {max_age: unlimited}}}":                {steps: []string{"change the retention of room ops: max_age unlimited instead of 1d"}},
		"rooms: {ops: {durable: true, retention: {max_messages: 10}}}": {
			steps: []string{"change the retention of room ops: max_messages 10 instead of unlimited; this deletes the messages beyond the new limit"},
		},
		"rooms: {ops: {durable: true, retention: {max_bytes: 64TB}}}": {err: `max_bytes: "64TB" is not a size such as 64MiB`},
		"rooms: {ops: {durable: true, retention: {max_age: 1s}}}":     {err: "the maximum age of messages must be from 120 seconds"},
		"rooms: {plain: {retention: {max_age: 1d}}}":                  {err: "write durable: true"},

		"users: {carl: {budget: 2}}":                                          {steps: []string{"set the quota multiplier of carl to 2"}},
		"users: {carl: {budget: 0}}":                                          {err: "the quota multiplier must be 1 to"},
		"users: {zoe: {expires_after: 30d}}":                                  {steps: []string{"invite zoe as member for 30d"}},
		"users: {zoe: {expires_after: 30d, expires: 2030-01-01}}":             {err: "not both"},
		"users: {pat: {expires_after: 1d}}":                                   {steps: []string{"-withdraw the invite of pat", "-withdraw the invite of pat", "invite pat as member for 1d"}},
		"rooms: {plain: {members: {bob: invited as writer}}}":                 {note: "adds nobody"},
		"rooms: {plain: {members: {bob: writer through ops}}}":                {note: "adds nobody"},
		"rooms: {ops: {durable: true, members: {carl: writer}}}":              {note: "carl is invited to room ops, and has not accepted yet"},
		"rooms: {ops: {durable: true, members: {bob: invited as reader}}}":    {steps: []string{"-make bob reader of room ops"}},
		"rooms: {ops: {durable: true, members: {bob: writer through plain}}}": {differences: 1, note: "bob is writer in room ops"},
		"rooms: {alerts: {durable: true, hooks: {backup: {topic: other}}}}":   {differences: 1},
		"rooms: {alerts: {durable: true, hooks: {tickets: {reads: true}}}}":   {differences: 1},
	} {
		p, err := planOf(file, clusterWithSettings(t), Options{})
		if want.err != "" {
			if err == nil || !strings.Contains(err.Error(), want.err) {
				t.Errorf("%s: error %v, want %q", file, err, want.err)
			}
			continue
		}
		if err != nil || !slices.Equal(stepsOf(p), want.steps) || p.ManualFixes != want.differences ||
			!strings.Contains(strings.Join(p.Notes, "\n"), want.note) {
			t.Errorf("%s:\n%q, %d differences, notes %q, error %v\nwant %+v", file, stepsOf(p), p.ManualFixes, p.Notes, err, want)
		}
	}
}

// An export matches its state, also with --prune, and no longer when somebody has set grant_to since.
func TestExportNoticesNewGrantTo(t *testing.T) {
	s := clusterWithSettings(t)
	text, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"grant_to: plain", "budget: 3", "signed: true", "expires_after: 30d",
		"max_bytes: 64MiB", "carl: invited as writer", "crowd-a: writer through plain",
	} {
		if !strings.Contains(string(text), line) {
			t.Errorf("the export lacks %q:\n%s", line, text)
		}
	}
	if p, err := planOf(string(text), s, Options{Prune: true}); err != nil || len(p.Steps)+len(p.Notes) > 0 {
		t.Errorf("the same state: %q, notes %q, error %v", stepsOf(p), p.Notes, err)
	}
	s.Rooms[4].GrantTo = "plain"
	want := []string{"-stop approving requests for room alerts from members of plain"}
	if p, err := planOf(string(text), s, Options{}); err != nil || !slices.Equal(stepsOf(p), want) {
		t.Errorf("after room set --grant-to: %q, error %v", stepsOf(p), err)
	}
}

// A failed export leaves an empty file, and a template with an unset variable an empty value.
func TestEmptyFilesAndValuesAreRefused(t *testing.T) {
	for _, text := range []string{"", "\n\n", "\ufeff", "# nothing\n", "---\n", "{}", "null", "version: 2\n", "users:\nrooms: {}\n"} {
		if _, err := accessfile.Parse(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), "the file is empty") {
			t.Errorf("%q: %v", text, err)
		}
	}
	for _, text := range []string{
		`users: {zoe: {expires: ""}}`, `users: {zoe: {expires_after: ''}}`, `users: {zoe: {key: ""}}`, `users: {zoe: {status: ""}}`,
		`users: {zoe: {<<: {expires: ""}}}`, "rooms: {a: {description: &x ''}}\nusers: {zoe: {expires: *x}}",
		`rooms: {a: {hooks: {b: {expires: ""}}}}`, `rooms: {a: {retention: {max_age: ""}}}`, `rooms: {a: {retention: {purge_after: }}}`,
		`sso: {issuer: none, sign_in: ""}`, `sso: {issuer: none, lasts: ""}`, "version:\nusers: {zoe: {}}",
	} {
		if _, err := accessfile.Parse(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), "has no value") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

type hookRecorder struct {
	admin.Admin
	made bus.NewHook
}

func (r *hookRecorder) CreateHook(_ context.Context, _ bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
	r.made = h
	return bus.HookCreated{}, nil
}

// A lifetime below a second must not be rounded to 0, which means for ever.
func TestHookThatEndsAtOnceIsNotPermanent(t *testing.T) {
	s, _ := testState(t)
	p, err := planOf("rooms: {alerts: {durable: true, hooks: {brief: {expires: '2026-12-22T20:00:00.5Z'}}}}", s, Options{})
	if err != nil || len(p.Steps) != 1 {
		t.Fatalf("%q, error %v", stepsOf(p), err)
	}
	r := new(hookRecorder)
	if _, err := p.Steps[0].Do(t.Context(), r); err != nil || r.made.TTL != time.Second {
		t.Errorf("the hook lives for %s, error %v", r.made.TTL, err)
	}
}

func TestErrorsNamePastedCharacters(t *testing.T) {
	s, _ := testState(t)
	for text, want := range map[string]string{
		"users:\n\tbob: {}\n":                                                        "line 2 has a tab in column 1",
		"users:\n  ann: {}\n\u00a0\u00a0bob: {}\n":                                   "line 3 has a no-break space (U+00A0) in column 1",
		"users:\n  bob:\u00a0{}\n":                                                   "line 2 has a no-break space (U+00A0) in column 7",
		"users:\n  bob: {\u200brole: admin}\n":                                       "line 2 has an invisible character (U+200B) in column 9",
		"```yaml\nusers:\n  bob: {}\n```\n":                                          "line 1 has a Markdown code fence",
		"users:\n  bob: {}\n```\n":                                                   "line 3 has a Markdown code fence",
		"rooms: {ops: {durable: \u201ctrue\u201d}}\n":                                "line 1 has a typographic quote (U+201C)",
		"rooms: {alerts: {durable: true, hooks: {a: {template: \"{{\u00a0.x}}\"}}}}": "line 1 has a no-break space (U+00A0) in column 3",
	} {
		if _, err := planOf(text, s, Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}
