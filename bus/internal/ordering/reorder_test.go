package ordering

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
)

func numberedMessage(session string, n, base uint64) Label {
	return Label{Order: Header{session, n, base}.Encode(), Seq: n}
}

// Messages that were in flight at the same time are delivered in the order in which they were sent,
// and repeated ones only once. A missing message is waited for until its sender has given it up, or
// until reorderTimeout is over. If it arrives after that, it is delivered late.
func TestReordererRestoresSenderOrder(t *testing.T) {
	t0 := time.Unix(1e9, 0)
	type step struct {
		n, base uint64
		after   time.Duration
	}
	for name, c := range map[string]struct {
		steps      []step
		want       []uint64
		duplicates int
		late       int
	}{
		"in order":               {[]step{{1, 1, 0}, {2, 2, 0}, {3, 3, 0}}, []uint64{1, 2, 3}, 0, 0},
		"swapped":                {[]step{{2, 1, 0}, {1, 1, 0}, {3, 1, 0}}, []uint64{1, 2, 3}, 0, 0},
		"the last first":         {[]step{{4, 1, 0}, {3, 1, 0}, {2, 1, 0}, {1, 1, 0}}, []uint64{1, 2, 3, 4}, 0, 0},
		"repeated":               {[]step{{1, 1, 0}, {1, 1, 0}, {2, 1, 0}, {1, 1, 0}}, []uint64{1, 2}, 2, 0},
		"repeated while held":    {[]step{{2, 1, 0}, {2, 1, 0}, {1, 1, 0}}, []uint64{1, 2}, 1, 0},
		"given up":               {[]step{{3, 1, 0}, {4, 3, 0}}, []uint64{3, 4}, 0, 0},
		"given up and late":      {[]step{{1, 1, 0}, {3, 3, 0}, {2, 2, 0}}, []uint64{1, 3, 2}, 0, 1},
		"waited for in vain":     {[]step{{1, 1, 0}, {3, 2, 0}, {4, 2, reorderTimeout}, {5, 2, 0}}, []uint64{1, 3, 4, 5}, 0, 0},
		"one hole after another": {[]step{{2, 1, 0}, {4, 1, reorderTimeout - 1}, {1, 1, 0}, {3, 1, 2}}, []uint64{1, 2, 3, 4}, 0, 0},
		"each for itself": {
			[]step{{3, 1, 0}, {5, 1, reorderTimeout / 2}, {4, 1, reorderTimeout / 2}},
			[]uint64{3, 4, 5},
			0, 0,
		},
		"from the middle":       {[]step{{8, 7, 0}, {7, 7, 0}, {9, 9, 0}}, []uint64{7, 8, 9}, 0, 0},
		"a gap beyond counting": {[]step{{1, 1, 0}, {1 << 60, 1 << 60, 0}}, []uint64{1, 1 << 60}, 0, 0},
	} {
		var got []uint64
		o, now := NewReorderer(func(seq uint64) { got = append(got, seq) }), t0
		for _, s := range c.steps {
			now = now.Add(s.after)
			o.Expire(now)
			o.Add(s.n, numberedMessage("s", s.n, s.base), now)
		}
		o.Expire(now.Add(reorderTimeout))
		if !slices.Equal(got, c.want) || int(o.Stats.Duplicates) != c.duplicates || int(o.Stats.Late) != c.late {
			t.Errorf("%s: %v %+v, want %v", name, got, o.Stats, c.want)
		}
	}
}

// After an older state of a room was restored, a new message can have the sequence number of
// one that is still held. Both are delivered.
func TestReordererAfterRestore(t *testing.T) {
	handed := 0
	o, now := NewReorderer(func(uint64) { handed++ }), time.Unix(1e9, 0)
	for _, session := range []string{"before", "after"} {
		o.Add(7, numberedMessage(session, 7, 1), now)
	}
	if next := o.Expire(now.Add(reorderTimeout)); handed != 2 || !next.IsZero() {
		t.Errorf("%d messages are delivered, and the next one at %s", handed, next)
	}
}

// Whatever a sender writes into the headers, the memory for that sender is bounded, and no message is
// held forever.
func TestReordererBoundsHostileSender(t *testing.T) {
	handed := 0
	o, now := NewReorderer(func(uint64) { handed++ }), time.Unix(1e9, 0)
	const sent = 5_000
	r := rand.New(rand.NewPCG(1, 2))
	for i := range sent {
		n := r.Uint64N(1 << r.UintN(61))
		m := numberedMessage(fmt.Sprint(r.IntN(20)), n+1, r.Uint64N(n+1)+1)
		if i%97 == 0 {
			m.Order = "x 1 2 3"
		}
		o.Add(m.Seq, m, now)
		who := o.senders[bus.UserKey{}]
		if who == nil {
			continue
		}
		skipped, waiting := 0, len(o.held.sorted)
		for _, s := range who.sessions {
			skipped += len(s.skipped)
		}
		if len(who.sessions) > maxSessions || who.held > maxHeld || waiting > maxSessions*(2*maxHeld+1) ||
			skipped > maxSessions*maxSkipped {
			t.Fatalf("%d sessions, %d held, %d waiting, %d skipped", len(who.sessions), who.held, waiting, skipped)
		}
	}
	o.Expire(now.Add(reorderTimeout))
	if handed+int(o.Stats.Duplicates) != sent || o.senders[bus.UserKey{}].held != 0 {
		t.Errorf("%d handed on, %d dropped as known, of %d", handed, o.Stats.Duplicates, sent)
	}
}
