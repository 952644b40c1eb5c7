package lease

import (
	"testing"
	"time"

	"unibus.internal/bus/stream"
)

// Only a marked level that the feed has proven is written. A barrier alone raises nothing:
// it may be the rest of a trial with a later build.
func TestLevelNeedsMarkAndBarrier(t *testing.T) {
	v, c := newTestView(t)
	see := func(level stream.Level, loading bool) stream.Level {
		r := barrierRecord{V: level, Claims: []claim{{Instance: "membership-n2", Boot: "other_7", Lease: Longest, Token: "t"}}}
		if _, err := v.sawHolders(stream.Record{Key: sharedPrefix + "other_7-1", Revision: 1, At: c.t, Value: encode(t, r)}, loading); err != nil {
			t.Fatal(err)
		}
		return v.Level()
	}
	if got := see(7, false); got != 6 || !v.levels.doubt {
		t.Errorf("a barrier without a mark: level %d, doubt %t", got, v.levels.doubt)
	}
	v.setMark(7)
	if got := v.Level(); got != 6 {
		t.Errorf("a mark without a barrier: level %d: older services may still decide", got)
	}
	if got := see(7, true); got != 6 {
		t.Errorf("an old barrier proves level %d", got)
	}
	if got := see(7, false); got != 7 {
		t.Errorf("after both: level %d", got)
	}
	if got := see(6, false); got != 7 {
		t.Errorf("a late service lowers the level to %d", got)
	}
	if r := v.record(); r.V != 7 {
		t.Errorf("our barriers have level %d", r.V)
	}
	later := encode(t, barrierRecord{V: stream.NewestLevel + 1, Claims: []claim{{Instance: "membership-n3", Boot: "later_9", Lease: Longest, Token: "t"}}})
	if _, err := v.sawHolders(stream.Record{Key: sharedPrefix + "later_9-1", Revision: 2, At: c.t, Value: later}, false); err == nil {
		t.Error("a service goes on beside one whose records it cannot read")
	}
}

// The name of a boot tells which levels its build can read. That of the first release
// tells nothing.
func TestUpgradeNamesOlderAndAway(t *testing.T) {
	v, c := newTestView(t)
	for boot, instance := range map[string]string{"a1_8": "membership-n1", "a2_8": "authcallout-n1", "a3": "membership-n2", "a4_8": "authcallout-n2"} {
		v.known[boot] = &holder{claim: claim{Instance: instance, Boot: boot, Lease: Longest}, at: c.t}
	}
	v.known["a5"] = &holder{claim: claim{Instance: "membership-n3", Boot: "a5", Lease: Longest}, at: c.t.Add(-time.Minute)}
	got := v.Upgrade([]string{"n1", "n2", "n3"})
	if len(got.Older) != 1 || got.Older[0] != "membership-n2" || len(got.Away) != 1 || got.Away[0] != "n3" || got.Level != 6 {
		t.Errorf("%+v", got)
	}
	if known := (Holder{Boot: newBoot()}).Knows(); known != stream.NewestLevel {
		t.Errorf("this build says that it knows %d", known)
	}
}
