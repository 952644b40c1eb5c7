package lease

import (
	"testing"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

func isAwaited(v *View, boot string) bool {
	holders, _ := v.holdersBefore(v.data.lastSeq)
	for _, h := range holders {
		if h.Boot == boot {
			return true
		}
	}
	return false
}

func barrierOf(t *testing.T, v *View, boot string, rev uint64, at time.Time) stream.Record {
	return stream.Record{Key: sharedPrefix + boot, Revision: rev, At: at, Value: encodeBarrier(t, v, boot, "t", false)}
}

// Whichever record the leader dates wrongly, a writer waits for a lease while it runs, and not much longer.
func TestWrongLeaderClockDoesNotMoveLeases(t *testing.T) {
	for _, off := range []time.Duration{5 * time.Second, -5 * time.Second, time.Hour, -time.Hour} {
		for _, wrong := range []struct{ barrier, later time.Duration }{{off, 0}, {0, off}, {off, off}} {
			v, c := newTestView(t)
			v.barriers.startOnDemand("mine", c.t)
			deliverOwnBarrier(t, v, "mine")
			apply := func(boot string, rev uint64, after, off time.Duration) {
				c.t = c.t.Add(after)
				if err := v.applyRecord(barrierOf(t, v, boot, rev, c.t.Add(off)), ""); err != nil {
					t.Fatal(err)
				}
			}
			apply("silent", 2, 8*time.Second, wrong.barrier) // after an election, so that even -5 s is plausible
			if apply("other", 3, 9*time.Second, wrong.later); !isAwaited(v, "silent") {
				t.Errorf("%+v: a running lease is ignored", wrong)
			}
			if apply("other", 4, 4*time.Second, wrong.later); isAwaited(v, "silent") {
				t.Errorf("%+v: an expired lease is still awaited", wrong)
			}
		}
	}
}

// A new View waits for a future-dated barrier only if no later record shows that it is old.
func TestFutureBarrierIsDatedByTheNextRecord(t *testing.T) {
	for next, want := range map[time.Duration]bool{-time.Minute: false, -time.Second: true, time.Hour: true} {
		v, c := newTestView(t)
		d := viewData{Table: access.NewTable(access.Keep{}), created: v.data.created}
		for _, r := range []stream.Record{barrierOf(t, v, "gone", 1, c.t.Add(time.Hour)), barrierOf(t, v, "other", 2, c.t.Add(next))} {
			if err := v.loadRecord(&d, r); err != nil {
				t.Fatal(err)
			}
		}
		if v.installData(d, activeFeed{}); isAwaited(v, "gone") != want {
			t.Errorf("next record at %s: want awaited = %t", next, want)
		}
	}
}

// Permissions that were computed on a fast clock may lack temporary roles that are still valid.
func TestCachedAccessEndsWhenTheClockGoesBack(t *testing.T) {
	v, c := newTestView(t)
	alice := newKey(t)
	putRecord(t, v, 1, alice.Hex(), encode(t, goodUser(alice, "alice")))
	ahead, _ := v.Access(alice)
	c.t = c.t.Add(-time.Hour)
	corrected, _ := v.Access(alice)
	if again, _ := v.Access(alice); corrected == ahead || again != corrected {
		t.Error("the access was not computed again exactly once")
	}
}

// A writer waits out a full lease only if it has just loaded the stream and a server contradicts its clock.
func TestNewViewSuspectsHiddenLeases(t *testing.T) {
	const s = time.Second
	for name, tt := range map[string]struct {
		sinceLoad, serverAhead, responseTime time.Duration
		want                                 bool
	}{
		"clocks agree":                 {s, -s, 0, false},
		"slow response":                {s, 0, 8 * s, false},
		"server is behind":             {s, -5 * s, 0, true},
		"server has expired barriers":  {s, time.Hour, 0, true},
		"lease ends during the list":   {10 * s, -time.Hour, 2 * s, true},
		"loaded more than a lease ago": {11 * s, -time.Hour, 0, false},
	} {
		v, c := newTestView(t)
		v.installData(viewData{Table: access.NewTable(access.Keep{}), created: v.data.created}, activeFeed{})
		wantEnd, began := c.t.Add(11*s), c.t.Add(tt.sinceLoad)
		c.t = began.Add(tt.responseTime)
		end, got := v.HiddenLeasesEnd(sys.ConnectionLists{Began: began, Whole: map[string]*sys.Listing{
			"n1": {Time: c.t}, "n2": {Time: began.Add(tt.serverAhead)},
		}})
		if got != tt.want || !end.Equal(wantEnd) {
			t.Errorf("%s: %t until %s, want %t until %s", name, got, end, tt.want, wantEnd)
		}
	}
}
