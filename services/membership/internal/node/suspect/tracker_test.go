package suspect

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/services/membership/internal/guard/storecheck"
)

// A catch-up is not over while the server makes what it has collected, and constant changes do not hide its end.
func TestHasMadeAll(t *testing.T) {
	earlier := metaState{Leader: "a", LastIndex: 9}
	for _, c := range []struct {
		state metaState
		want  bool
	}{
		{metaState{Leader: "a", LastIndex: 9, Applied: 9, isIdle: true}, true},
		{metaState{Leader: "a", LastIndex: 20, Applied: 10}, true},
		{metaState{Leader: "a", LastIndex: 9, Applied: 9}, false},
		{metaState{Leader: "a", LastIndex: 9, Applied: 8, isIdle: true}, false},
		{metaState{Leader: "a", LastIndex: 20, Applied: 20, IsCatchingUp: true}, false},
		{metaState{Leader: "a", LastIndex: 9, Applied: 9, isIdle: true, IsObserver: true}, false},
		{metaState{LastIndex: 9, Applied: 9, isIdle: true}, false},
	} {
		if c.state.hasAppliedLogOf(earlier) != c.want || c.state.hasAppliedLogOf(metaState{}) {
			t.Errorf("%+v: want %v, and false without an earlier reading", c.state, c.want)
		}
	}
}

// Only streams from before the empty start are suspects. One is forgotten only if a working server lacks it for a while.
func TestTrackerListsOnce(t *testing.T) {
	began := time.Unix(1000, 0)
	now := began
	old, young := Stream{Created: began.Add(-time.Second)}, Stream{Created: began.Add(time.Second)}
	limits := old
	old.Config.Retention, young.Config.Retention = "interest", "interest"
	var tracker Tracker
	read := func(streams map[string]Stream, isComplete bool, want string) {
		t.Helper()
		now = now.Add(6 * time.Second)
		tracker.update(streams, isComplete, storecheck.ResyncState{At: began}, now)
		if got := strings.Join(slices.Sorted(maps.Keys(tracker.Suspects)), " "); got != want {
			t.Fatalf("suspects %q, want %q", got, want)
		}
	}
	read(map[string]Stream{"a": old}, false, "a")
	old.State.LastSeq = 5
	read(map[string]Stream{"a": old, "b": old, "c": old, "young": young, "limits": limits}, true, "a b c")
	for range 3 {
		read(nil, false, "a b c")
	}
	old.State.LastSeq = 9
	later := map[string]Stream{"a": old, "b": young, "restored": old}
	read(later, true, "a b c")
	read(later, true, "a")
	if got := tracker.Suspects["a"].LastSuspectSeq; got != 5 {
		t.Errorf("messages up to %d are in doubt, want 5", got)
	}
}

// A short replica stays in doubt across a restart of its server. One that was replaced is a prepared copy.
func TestShortReplicaOutlastsARestart(t *testing.T) {
	streams := map[string]Stream{}
	var tracker Tracker
	for _, name := range []string{"kept", "replaced"} {
		s := Stream{Name: name}
		s.Config.Replicas, s.Config.Storage = 3, "file"
		streams[name] = s
		tracker.MarkMissingMessages(s, SeqRange{1, 8}, start)
	}
	tracker.ResetForNewServer()
	tracker.Relist([]string{"replaced"})
	tracker.update(streams, true, storecheck.ResyncState{EmptyStartFinished: true, SafeCopies: []string{"replaced"}}, start)
	if kept, replaced := tracker.Suspects["kept"], tracker.Suspects["replaced"]; kept.LastSuspectSeq != 8 || kept.IsSafeCopy || !replaced.IsSafeCopy {
		t.Errorf("%+v", tracker.Suspects)
	}
}
