package lease

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Old barriers that a killed server brings back must not hide a lost record.
func TestOldBarriersHideNoLostRecord(t *testing.T) {
	before := jetstream.StreamState{NumSubjects: 4, Subjects: map[string]uint64{"barrier": 1}} // three records and a barrier
	for records, lacks := range map[int]bool{2: true, 3: false, 4: false} {
		v, c := newTestView(t)
		for n := range 9 {
			if err := v.loadRecord(&v.data,
				stream.Record{
					Key: fmt.Sprintf("%sold.%d", stream.BarrierPrefix, n), At: c.t,
					Value: []byte("probe"),
				}); err != nil {
				t.Fatal(err)
			}
		}
		for n := range records {
			putRecord(t, v, 1, fmt.Sprint(n), nil)
		}
		if v.data.lacksRecords(before) != lacks {
			t.Errorf("%d of 3 records: lacks %v", records, !lacks)
		}
	}
}

// A barrier that expires between the leader's key count and its list of barriers does not count as a lost record. A
// real loss is still detected.
func TestAnExpiredBarrierIsNoLostRecord(t *testing.T) {
	state := func(keys int) func() (jetstream.StreamState, error) {
		return func() (jetstream.StreamState, error) { return jetstream.StreamState{NumSubjects: uint64(keys)}, nil }
	}
	counted, _ := state(4)() // three records, and a barrier that the list has no more
	for records, lost := range map[int]bool{2: true, 3: false} {
		v, _ := newTestView(t)
		for n := range records {
			putRecord(t, v, 1, fmt.Sprint(n), nil)
		}
		if v.data.confirmLoss(counted, state(3)) != lost {
			t.Errorf("%d of 3 records: lost %v", records, !lost)
		}
		if !v.data.confirmLoss(counted, func() (jetstream.StreamState, error) { return jetstream.StreamState{}, errors.New("no answer") }) {
			t.Errorf("%d of 3 records, and nobody confirms it: not lost", records)
		}
	}
}

// A replica that has lost only a revoke still has the user's previous record. The
// barriers of another View show that it is not the newest one, also to a View that has
// loaded the replica already.
func TestReplicaMissingRevokeIsDetected(t *testing.T) {
	healthy, c := newTestView(t)
	bob := newKey(t)
	active, revoked := goodUser(bob, "bob"), goodUser(bob, "bob")
	revoked.Status, revoked.RevokedAt = bus.Revoked, &c.t
	putRecord(t, healthy, 7, bob.Hex(), encode(t, active))
	putRecord(t, healthy, 8, bob.Hex(), encode(t, revoked))
	barrier := stream.Record{Key: sharedPrefix + "other-0", Revision: 9, At: c.t, Value: encode(t, healthy.newBarrierRecord())}

	for _, x := range []struct {
		name    string
		record  stream.Record // the newest record of bob on this replica
		created time.Time
		lost    bool
	}{
		{"a complete replica", stream.Record{Key: bob.Hex(), Revision: 8, Value: encode(t, revoked)}, healthy.data.created, false},
		{"a damaged replica", stream.Record{Key: bob.Hex(), Revision: 7, Value: encode(t, active)}, healthy.data.created, true},
		{"a recreated stream", stream.Record{Key: bob.Hex(), Revision: 7, Value: encode(t, active)}, c.t, false},
	} {
		v, _ := newTestView(t)
		v.data = viewData{Table: access.NewTable(access.Keep{}), created: x.created}
		if err := v.loadRecord(&v.data, x.record); err != nil {
			t.Fatal(err)
		}
		v.barriers.startOnDemand("mine", v.cfg.Now())
		deliverOwnBarrier(t, v, "mine")
		_, err := v.handleBarrier(barrier)
		if _, held := v.Lease(); errors.Is(err, errRecordsLost) != x.lost || held == x.lost {
			t.Errorf("%s: after a later barrier the lease is %v: %v", x.name, held, err)
		}
		v.feed.incompleteReplicas = stream.Replicas
		if _, err := v.handleBarrier(barrier); err != nil {
			t.Errorf("%s: refused although no replica is complete: %v", x.name, err)
		}
		loaded := viewData{Table: access.NewTable(access.Keep{}), created: x.created}
		for _, r := range []stream.Record{x.record, barrier} {
			if err := v.loadRecord(&loaded, r); err != nil {
				t.Fatal(err)
			}
		}
		if loaded.lacksRecords(jetstream.StreamState{}) != x.lost {
			t.Errorf("%s: lacks %v", x.name, !x.lost)
		}
	}
}

// The sum counts the newest revision of each key, also of an unreadable or deleted one,
// whichever revisions the View has seen before. Otherwise a healthy replica would look
// damaged.
func TestSumCountsNewestRevisions(t *testing.T) {
	v, c := newTestView(t)
	k := newKey(t)
	user := encode(t, goodUser(k, "bob"))
	room := encode(t, bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: k, CreatedAt: c.t})
	member := encode(t, record.Membership{V: 1, Room: "ops", User: k, Role: bus.Owner, Status: bus.Present})
	newest, rev := map[string]uint64{}, uint64(0)
	for _, values := range []map[string][]byte{
		{k.Hex(): user, access.RoomKey("ops"): room, access.MemberKey("ops", k): member, "misfiled": user},
		{k.Hex(): user, access.RoomKey("ops"): room, access.MemberKey("ops", k): member, "misfiled": user},
		{k.Hex(): nil, access.RoomKey("ops"): nil, access.MemberKey("ops", k): nil, "misfiled": nil},
		{k.Hex(): nil, access.RoomKey("ops"): nil, access.MemberKey("ops", k): nil},
		{k.Hex(): user, access.RoomKey("ops"): room, access.MemberKey("ops", k): member},
		{k.Hex(): []byte("{"), access.RoomKey("ops"): []byte("{"), access.MemberKey("ops", k): []byte("{")},
		{k.Hex(): nil, access.RoomKey("ops"): nil, access.MemberKey("ops", k): nil},
		{k.Hex(): []byte("{"), access.RoomKey("ops"): []byte("{"), access.MemberKey("ops", k): []byte("{")},
		{k.Hex(): user, access.RoomKey("ops"): room, access.MemberKey("ops", k): member},
	} {
		for key, value := range values {
			rev++
			putRecord(t, v, rev, key, value)
			newest[key] = rev
			want := uint64(0)
			for _, r := range newest {
				want += r
			}
			if v.data.RevisionSum() != want {
				t.Fatalf("after %s = %s at %d the sum is %d, want %d", key, value, rev, v.data.RevisionSum(), want)
			}
		}
	}
	if broken := v.State().UnreadableRecords(); len(broken) != 1 {
		t.Errorf("left are %+v", broken)
	}
}
