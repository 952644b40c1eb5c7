package accessplan

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

func fleetState(topics *bus.TopicPermissions) State {
	host := bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "web-1", Role: bus.Member, Status: bus.Active}
	admin := bus.UserInfo{SignPub: record.RandomPublicKey(), Handle: "ann", Role: bus.Admin, Status: bus.Active}
	return State{Now: time.Now(), Users: []bus.UserInfo{admin, host}, Rooms: []bus.RoomDetail{{
		Room: "fleet", Status: bus.RoomActive,
		Members: []bus.MemberInfo{{
			SignPub: host.SignPub, Handle: host.Handle, Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active, Topics: topics,
		}},
	}}}
}

func planText(text string, state State) (Plan, error) {
	f, err := accessfile.Parse(strings.NewReader(text))
	if err != nil {
		return Plan{}, err
	}
	return makeTestPlan(f, state, Options{})
}

// A file with a typing error is refused, and the error names the cause without the terms of Go.
func TestTyposAreRefused(t *testing.T) {
	const member = "rooms:\n  fleet:\n    members:\n      web-1: "
	for _, c := range []struct{ text, want string }{
		{member + "writer, publish status.{handle}.> subscribe cmd.all.>", "a comma is missing before subscribe"},
		{member + "writer, subscribe cmd.all.> Publish status.>", "a comma is missing before Publish"},
		{member + "writer, publish status.>\n        subscribe cmd.all.>", "a comma is missing before subscribe"},
		{member + "writer, subscribe cmd.> until 2099-01-01", "until belongs to the role"},
		{member + "writer, subscribe cmd.> through ops", "through belongs to the role"},
		{member + "writer, subscribe all topics", "stand alone after the role"},
		{member + "writer, publish status >", "a dot may be missing"},
		{member + "writer publish status.>", "invalid membership"},
		{"rooms: {fleet: {members: {web-1: writer, publish status.>}}}", "put the whole value into quotes"},
		{"rooms:\n  fleet:\n    consumers: {}", "line 3: field consumers not found: a room has description, durable,"},
		{"rooms:\n  fleet:\n    Member: {}", "line 3: field Member not found, did you mean members?"},
		{"rooms: {fleet: {retention: {max-age: 1d}}}", "did you mean max_age?"},
		{"rooms: {fleet: {durable: ja}}", `expected true or false, found the text "ja"`},
		{"users:\n- ann", "line 2: expected a mapping of NAME: VALUE, found a list"},
		{"users: {ann: admin}", `expected a mapping of NAME: VALUE, found the text "admin"`},
		{"version: \"2\"\nusers: {ann: {}}", `line 1: expected a number without quotes, found the text "2"`},
		{"version: 1.9\nusers: {ann: {}}", "line 1: version must be a whole number"},
		{"users: {web-1: {budget: 2.5}}", "budget must be a whole number"},
		{"users: {web-1: {budget: 010}}", "budget must be a whole number without leading zeros, not 010"},
		{"{a: 1, b: 1, c: 1, d: 1, e: 1, f: 1, g: 1}", "and 2 more"},
	} {
		_, err := planText(c.text, fleetState(nil))
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "access.") {
			t.Errorf("%s:\n got %v\nwant %s", c.text, err, c.want)
		}
	}
}

// An export gives back the stored patterns, also those that look like a mistake.
func TestEveryPatternSurvivesExport(t *testing.T) {
	r := rand.New(rand.NewPCG(64, 7))
	words := []string{"subscribe", "publish", "Publish", "until", "then", "through", "all", "no", "topics", ">", "cmd.{handle}.>", "publish.x"}
	pick := func() (patterns []string) {
		for range r.IntN(4) {
			patterns = append(patterns, words[r.IntN(len(words))])
		}
		return patterns
	}
	for range 300 {
		state := fleetState(&bus.TopicPermissions{Subscribe: pick(), Publish: pick()})
		text, err := Export(state).Bytes()
		if err != nil {
			t.Fatal(err)
		}
		if plan, err := planText(string(text), state); err != nil || len(plan.Steps) > 0 {
			t.Fatalf("%s\n%v, %d steps", text, err, len(plan.Steps))
		}
	}
}

// An entry that is meant to end somebody's access and names nobody is reported.
func TestRevokeOfMisspeltHandleIsNoted(t *testing.T) {
	for text, want := range map[string][]string{
		"users: {wbe-1: {status: revoked}}":   {"nobody is revoked by the entry of wbe-1: there is no such user, did you mean web-1?"},
		"users: {carol: {status: suspended}}": {"nobody is suspended by the entry of carol: there is no such user"},
		"users: {carol: {}}":                  nil,
	} {
		if plan, err := planText(text, fleetState(nil)); err != nil || !slices.Equal(plan.Notes, want) {
			t.Errorf("%s: %q, %v", text, plan.Notes, err)
		}
	}
}
