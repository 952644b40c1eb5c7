package replica

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// Lag explains a missing end and a removal that has not arrived, and nothing else. An expired message is not compared.
func TestMergeTellsLagFromLoss(t *testing.T) {
	now := time.Now()
	const seq, ended, later = 7, 6, 8
	for name, c := range map[string]struct {
		n3, others uint64 // the message at which each replica stands
		lagging    []string
		age        time.Duration
		want       string
	}{
		"lags, and ends early":       {ended, seq, []string{"n3"}, 0, "lag"},
		"is current, and ends early": {ended, seq, nil, 0, "loss"},
		"another one lags":           {ended, seq, []string{"n2"}, 0, "loss"},
		"lags, and has a gap":        {later, seq, []string{"n3"}, 0, "loss"},
		"lags, and has more":         {seq, later, []string{"n3"}, 0, "lag"},
		"is current, and has more":   {seq, later, nil, 0, "loss"},
		"has an expired one":         {seq, later, nil, 2 * time.Hour, ""},
		"alone has expired one":      {later, seq, nil, 2 * time.Hour, ""},
	} {
		r := replicaReader{sources: map[string]*replicaSource{}, lagging: c.lagging, startedAt: now, localStartedAt: now, maxAge: time.Hour}
		for node, at := range map[string]uint64{"n1": c.others, "n2": c.others, "n3": c.n3} {
			r.sources[node] = &replicaSource{node: node, head: stream.Message{Sequence: at, At: now.Add(-c.age)}, hasHead: at != ended}
		}
		found := map[finding][]uint64{}
		r.mergeAt(seq, found)
		got := ""
		for _, d := range toDifferences("s", found, r.notDueToLag) {
			got += map[bool]string{true: "lag", false: "loss"}[d.Lags]
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// A replica may hold more messages than the others until it has caught up with their removals. It may hold
// fewer only while it is behind.
func TestCompareAllowsForLateRemovals(t *testing.T) {
	state := func(messages, first uint64) sys.ReplicaState {
		return sys.ReplicaState{Messages: messages, FirstSeq: first, LastSeq: 300}
	}
	overdue := func(s sys.ReplicaState) sys.ReplicaState { s.IsOverdue = true; return s }
	behind := func(s sys.ReplicaState) sys.ReplicaState { s.IsBehind = true; return s }
	timely, late := state(128, 173), overdue(state(218, 83))
	for name, c := range map[string]struct {
		n1, n2, n3 sys.ReplicaState
		want       string // the damaged node; "none": no difference
	}{
		"one is overdue":                    {timely, late, timely, "none"},
		"two are overdue":                   {late, timely, late, "none"},
		"one has more, and is not overdue":  {timely, state(218, 83), timely, ""},
		"one has lost its oldest":           {state(218, 83), timely, state(218, 83), "n2"},
		"one has a gap beside overdue ones": {late, state(127, 173), late, "n2"},
		"an overdue one has less":           {timely, overdue(state(100, 83)), timely, "n2"},
		"one of three overdue has a gap":    {late, overdue(state(217, 83)), late, "n2"},
		"one has missed a deletion":         {state(127, 173), behind(timely), state(127, 173), "none"},
		"two replay up to a deletion":       {behind(timely), state(127, 173), behind(timely), "none"},
		"all replay, and one is further":    {behind(timely), behind(state(127, 173)), behind(timely), "none"},
		"one has caught up, and has a gap":  {timely, state(127, 173), timely, "n2"},
	} {
		reports := map[string][]Report{}
		for node, s := range map[string]sys.ReplicaState{"n1": c.n1, "n2": c.n2, "n3": c.n3} {
			r := Report{"ROOM_ops": s}
			reports[node] = []Report{r, r, r}
		}
		got := Compare(reports, 3)
		if c.want == "none" && len(got) == 0 {
			continue
		}
		if len(got) != 1 || got[0].Node != c.want || got[0].Lags {
			t.Errorf("%s: %+v, want %q", name, got, c.want)
		}
	}
}

// Replicas remove an expired message at different times, so it is not compared. A message that never expires is compared.
func TestExpiredMessagesAreNotCompared(t *testing.T) {
	leadersNow := time.Unix(1_700_000_000, 0)
	for _, c := range []struct {
		ttl        string
		maxAge     time.Duration
		isCompared bool
	}{
		{"", 0, true},
		{"", time.Second, false},
		{"never", time.Second, true},
		{"30s", 0, false},
		{"30", 0, false},
		{"2m", 0, true},
		{"120", 0, true},
		{"0", 0, true},
	} {
		m := stream.Message{Sequence: 7, At: leadersNow.Add(-time.Minute), Header: nats.Header{"Nats-TTL": {c.ttl}}}
		r := replicaReader{startedAt: leadersNow, localStartedAt: time.Now(), maxAge: c.maxAge, sources: map[string]*replicaSource{
			"n1": {node: "n1", head: m, hasHead: true}, "n2": {node: "n2"},
		}}
		found := map[finding][]uint64{}
		r.mergeAt(7, found)
		differences := toDifferences("s", found, r.notDueToLag)
		if (len(differences) == 1 && differences[0].Holder == "n1") != c.isCompared {
			t.Errorf("%+v: %+v", c, differences)
		}
	}
}
