package lease

import (
	"context"
	"errors"
	"testing"
	"time"
)

// Only a change to a cluster's first stream is confirmed while the stream is younger than a lease, and even that change
// waits for the services that the stream knows.
func TestOnlyTheFirstStreamSkipsTheWaitForOldLeases(t *testing.T) {
	created := time.Date(2026, 11, 23, 11, 59, 59, 0, time.UTC) // one second before the View's clock
	for name, c := range map[string]struct {
		firstStream time.Time
		hasHolder   bool
		wantWaitFor string
	}{
		"the first stream":      {firstStream: created},
		"an undeclared stream":  {wantWaitFor: "services that ran before the stream was created"},
		"a recreated stream":    {firstStream: created.Add(-time.Nanosecond), wantWaitFor: "services that ran before the stream was created"},
		"a clock was set back":  {firstStream: created.Add(time.Second), wantWaitFor: "services that ran before the stream was created"},
		"a silent lease holder": {firstStream: created, hasHolder: true, wantWaitFor: "authcallout-n2"},
	} {
		v, clock := newTestView(t)
		v.data.created, v.data.lastSeq, v.feed.lastRecordAt = created, 2, clock.t
		v.SetFirstStream(c.firstStream)
		if c.hasHolder {
			claim := leaseClaim{Instance: "authcallout-n2", Boot: "peer", Lease: MaxLease}
			v.holders.addClaim(claim, clock.t, 1)
		}

		// With a canceled context, Wait reports whom it would have waited for.
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		proof := &changeProof{owner: &Proofs{view: v}}
		_, err := proof.Wait(ctx, 2, clock.t, func(Holder, time.Duration) {})

		got := ""
		if unproven, ok := errors.AsType[*Unproven](err); ok {
			got = unproven.Waiting[0].Instance
		}
		if got != c.wantWaitFor {
			t.Errorf("%s: the change waits for %q, want %q", name, got, c.wantWaitFor)
		}
	}
}
