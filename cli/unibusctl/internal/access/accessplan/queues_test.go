package accessplan

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// An export keeps restrict_queues, and only a file that says so switches it off.
func TestPlanOfRestrictQueues(t *testing.T) {
	s := clusterWithSettings(t)
	s.Rooms[0].RestrictQueues = true // ops
	exported, err := Export(s).Bytes()
	if err != nil || strings.Count(string(exported), "restrict_queues: true") != 1 ||
		strings.Count(string(exported), "restrict_queues: false") != 3 {
		t.Fatalf("%s%v", exported, err)
	}
	for file, want := range map[string][]string{
		string(exported): nil,
		"version: 2\nrooms: {ops: {durable: true, grant_to: plain}}":   nil,
		"rooms: {ops: {durable: true, restrict_queues: false}}":        {"let the readers of room ops join any queue group"},
		"rooms: {plain: {restrict_queues: true}}":                      {"-restrict the queue groups of room plain; its readers reconnect"},
		"rooms: {zoo: {restrict_queues: true, members: {ann: owner}}}": {"create room zoo, owned by ann"},
	} {
		if p, err := planOf(file, s, Options{}); err != nil || !slices.Equal(stepsOf(p), want) {
			t.Errorf("%s:\n%q, %v, want %q", file, stepsOf(p), err, want)
		}
	}
}

// A file that doesn't mention restrict_queues restricts a new room, and leaves an unrestricted one as it is, with a note.
func TestSilentFileRestrictsOnlyNewRooms(t *testing.T) {
	file, err := accessfile.Parse(strings.NewReader("rooms: {plain: {}, zoo: {members: {ann: owner}}}"))
	if err != nil {
		t.Fatal(err)
	}
	p := draftPlan(file, clusterWithSettings(t), Options{})
	isNoted := slices.ContainsFunc(p.notes, func(note string) bool { return strings.Contains(note, "doesn't name that: plain.") })
	if !p.rooms["zoo"].RestrictQueues || len(p.steps) != 1 || !isNoted {
		t.Errorf("room %+v, %d steps, notes %q", p.rooms["zoo"], len(p.steps), p.notes)
	}
}
