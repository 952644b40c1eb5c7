package lease

import (
	"errors"
	"testing"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// A starting service writes no barrier, and so gets no lease, while a running service has yet to count its records.
func TestFirstLeaseWaitsForUncountedRecords(t *testing.T) {
	peer := leaseClaim{Instance: "authcallout-n2", Boot: "peer", Lease: MaxLease}
	earlierRun := leaseClaim{Instance: "authcallout-n1", Boot: "earlier", Lease: MaxLease}
	command := leaseClaim{Instance: "unibusctl-direct", Boot: "command"}

	// The service loads the revisions 7 and 10, and a barrier that was written between the two.
	const loadedSum = 17
	for name, c := range map[string]struct {
		holder    leaseClaim
		holderSum uint64
		after     time.Duration
		next      leaseClaim // writes another barrier, if nextSum is set
		nextSum   uint64
		wantWait  bool
		wantErr   error
	}{
		"a record is uncounted":        {holder: peer, holderSum: 7, after: 5 * time.Second, wantWait: true},
		"all records are counted":      {holder: peer, holderSum: loadedSum},
		"the peer writes no sums":      {holder: peer},
		"no other service is running":  {holder: earlierRun, holderSum: 7},
		"the peer confirms the sum":    {holder: peer, holderSum: 7, next: peer, nextSum: loadedSum},
		"a command repeats the sum":    {holder: peer, holderSum: 7, next: command, nextSum: loadedSum, wantWait: true},
		"the peer knows revision 8":    {holder: peer, holderSum: 8, next: peer, nextSum: 18, wantErr: errRecordsLost},
		"the peer's sum stays behind":  {holder: peer, holderSum: 7, after: 9 * time.Second, next: peer, nextSum: 7, wantWait: true},
		"the longest delay has passed": {holder: peer, holderSum: 7, after: 10 * time.Second, next: peer, nextSum: 7},
	} {
		t.Run(name, func(t *testing.T) {
			v, clock := newTestView(t)
			loaded := viewData{Table: access.NewTable(access.Keep{}), created: v.data.created}
			v.data = viewData{Table: access.NewTable(access.Keep{})}
			user := func(revision uint64) stream.Record {
				key := newKey(t)
				return stream.Record{Key: key.Hex(), Revision: revision, At: clock.t, Value: encode(t, goodUser(key, "bob"))}
			}
			barrier := func(revision uint64, claim leaseClaim, sum uint64) stream.Record {
				value := barrierRecord{V: stream.FirstLevel, Claims: []leaseClaim{claim}, Created: loaded.created, Sum: sum}
				return stream.Record{Key: claim.ownKey(), Revision: revision, At: clock.t, Value: encode(t, value)}
			}

			for _, r := range []stream.Record{user(7), barrier(9, c.holder, c.holderSum), user(10)} {
				if err := v.loadRecord(&loaded, r); err != nil {
					t.Fatal(err)
				}
			}
			if loaded.lacksKnownRevision() || !v.installData(loaded, activeFeed{}) {
				t.Fatal("the load was meant to look complete")
			}

			clock.t = clock.t.Add(c.after)
			if c.nextSum != 0 {
				if _, err := v.handleBarrier(barrier(11, c.next, c.nextSum)); !errors.Is(err, c.wantErr) {
					t.Fatalf("the next barrier returned %v, want %v", err, c.wantErr)
				}
			}
			if mustWait := v.updateFirstLeaseDelay(clock.t); c.wantErr == nil && mustWait != c.wantWait {
				t.Errorf("waiting is %t, want %t", mustWait, c.wantWait)
			}
		})
	}
}
