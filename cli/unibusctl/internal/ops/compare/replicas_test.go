package compare

import (
	"errors"
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/natsd/replica"
)

// An error of the comparison is critical only if it proves a loss. It does not hide a
// damaged node that was found before.
func TestEvaluateReplicas(t *testing.T) {
	damaged := []replica.Comparison{{Stream: "ROOM_a", Differences: []replica.Difference{{Node: "n3"}}}, {}}
	lost := bus.E(bus.NotFound, "stream ROOM_b does not exist")
	unread := bus.E(bus.Unavailable, "stream ROOM_b cannot be read")
	for want, c := range map[diag.CheckResult]struct {
		compared []replica.Comparison
		err      error
	}{
		{Code: 0, Line: "OK: all nodes have the same data in 1 streams"}:             {make([]replica.Comparison, 1), nil},
		{Code: 2, Line: "CRITICAL: stream ROOM_b does not exist"}:                    {make([]replica.Comparison, 2), lost},
		{Code: 3, Line: "UNKNOWN: stream ROOM_b cannot be read"}:                     {make([]replica.Comparison, 2), unread},
		{Code: 2, Line: "CRITICAL: n3 is damaged; fix: unibusctl cluster refill n3"}: {damaged, unread},
	} {
		if got := EvaluateReplicas(c.compared, c.err); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}

// A node that responded for another stream is running, so its comparisons are retried. A node that never responded is
// not retried.
func TestComparisonsToRetry(t *testing.T) {
	all := []replica.Comparison{
		{Nodes: []string{"n1", "n2"}, Missing: []string{"n3"}},
		{Nodes: []string{"n1", "n3"}, Missing: []string{"n2"}},
		{Nodes: []string{"n1", "n2", "n3"}},
		{Nodes: []string{"n1", "n2", "n3"}, Missing: []string{"n4"}},
	}
	if got := comparisonsToRetry(all); !slices.Equal(got, []int{0, 1}) {
		t.Errorf("asked again: %v", got)
	}
}

// A lost stream is no loss if its room was purged while the comparison ran.
func TestUnlessPurged(t *testing.T) {
	lost := bus.E(bus.NotFound, "it does not exist")
	unread := bus.E(bus.Unavailable, "the rooms cannot be read")
	for _, c := range []struct {
		stream    string
		err, want error
	}{
		{"ROOM_kept", nil, lost},
		{"ROOM_purged", nil, nil},
		{"ROOM_purged", unread, unread},
		{"KV_UNIBUS_users", nil, lost},
	} {
		kept := func() ([]bus.Room, error) { return []bus.Room{{ID: "kept"}}, c.err }
		if got := ignoreIfPurged(lost, c.stream, kept); !errors.Is(got, c.want) {
			t.Errorf("%s, %v: %v, want %v", c.stream, c.err, got, c.want)
		}
	}
}
