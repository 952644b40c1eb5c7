package lease

import (
	"testing"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// The write level rises only when both the stream metadata and a delivered barrier have it. A barrier alone may be left
// over from an aborted upgrade.
func TestLevelNeedsMetadataAndBarrier(t *testing.T) {
	v, c := newTestView(t)
	v.levels = levelState{inMetadata: 6, confirmedLevel: 6} // a raise needs two known levels, and only the newest is runnable
	see := func(level stream.Level, loading bool) stream.Level {
		r := barrierRecord{V: level, Claims: []leaseClaim{{Instance: "membership-n2", Boot: "other_7", Lease: MaxLease, Token: "t"}}}
		record := v.recordNewHolders
		if loading {
			record = v.recordLoadedHolders
		}
		if _, err := record(stream.Record{
			Key: sharedPrefix + "other_7-1", Revision: 1, At: c.t,
			Value: encode(t, r),
		}); err != nil {
			t.Fatal(err)
		}
		return v.Level()
	}
	if got := see(7, false); got != 6 || !v.levels.needsRefresh {
		t.Errorf("a barrier without a mark: level %d, doubt %t", got, v.levels.needsRefresh)
	}
	v.setStreamLevel(7)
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
	if r := v.newBarrierRecord(); r.V != 7 {
		t.Errorf("our barriers have level %d", r.V)
	}
	later := encode(t, barrierRecord{
		V:      stream.NewestLevel + 1,
		Claims: []leaseClaim{{Instance: "membership-n3", Boot: "later_10", Lease: MaxLease, Token: "t"}},
	})
	if _, err := v.recordNewHolders(stream.Record{Key: sharedPrefix + "later_10-1", Revision: 2, At: c.t, Value: later}); err == nil {
		t.Error("a service goes on beside one whose records it cannot read")
	}
}

// A boot ID shows which levels its build can read. IDs of the first release have no level suffix.
func TestUpgradeListsOldAndMissingServices(t *testing.T) {
	v, c := newTestView(t)
	for boot, instance := range map[string]string{
		"a1_13": "membership-n1", "a2_13": "authcallout-n1",
		"a3": "membership-n2", "a4_13": "authcallout-n2",
	} {
		v.holders[boot] = &holderState{Instance: instance, Boot: boot, Lease: MaxLease, lastBarrierAt: c.t}
	}
	v.holders["a5"] = &holderState{
		Instance: "membership-n3", Boot: "a5", Lease: MaxLease,
		lastBarrierAt: c.t.Add(-time.Minute),
	}
	got := v.Upgrade([]string{"n1", "n2", "n3"})
	if len(got.Older) != 1 || got.Older[0] != "membership-n2" || len(got.Away) != 1 || got.Away[0] != "n3" || got.Level != 12 {
		t.Errorf("%+v", got)
	}
	if known := (Holder{Boot: newBootID()}).MaxLevel(); known != stream.NewestLevel {
		t.Errorf("this build says that it knows %d", known)
	}
}
