package node

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/services/membership/internal/storecheck"
)

// Released nodes use this pattern to pick the warnings that `cluster gate` mentions. If this test fails, restore the text.
func TestFrozenReplicaWords(t *testing.T) {
	released := regexp.MustCompile(`\b(replica|replicas (of|are)|has no leader|store lacks|interest streams?|streams of accounts|copy)\b`)
	report := storecheck.Report{Notices: make([]storecheck.DamageNotice, maxNotices+1)}
	report.Notices[0].State = storecheck.StateUnrepaired
	for _, f := range append(storeWarnings("n1", report),
		replicaFailure("ROOM_ops", "", ""),
		differenceWarning(replica.Difference{}),
		differenceWarning(replica.Difference{Node: "n1"}),
		differenceWarning(replica.Difference{Node: "n1", Lags: true}),
	) {
		if !released.MatchString(f.What) {
			t.Errorf("released nodes can't tell that %q is about a replica", f.What)
		}
	}
}

// The web UI of every release finds the host on which to run a command by this suffix.
func TestFrozenHostSuffix(t *testing.T) {
	h := serverHealth{node: "n1", writeFailedAt: testStart, hangingSince: testStart.Add(-hangTimeout)}
	faults := h.faults(testStart)
	for _, next := range []string{faults[0].Next, faults[1].Next, bus.Command(clockCommand, "n1")} {
		if !strings.HasSuffix(next, ", on n1") {
			t.Errorf("%q does not end with the host", next)
		}
	}
}
