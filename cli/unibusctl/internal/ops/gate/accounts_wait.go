package gate

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// accountsGracePeriod is how long the readiness check waits for replicas of application streams that make no progress.
const accountsGracePeriod = 30 * time.Second

// copyReportDelay is how long a node may take to notice that it has finished copying replicas.
const copyReportDelay = 8 * time.Second

// accountsWait tracks how long the readiness check has waited for the replicas of application streams. Without that
// wait, the next restart could cost a stream that hasn't caught up its quorum. However, applications create, scale and
// break their streams as they like, and must not be able to block a rollout, which may even be what repairs them. So
// the wait ends when the replicas have the messages from before it began, or stop making progress.
type accountsWait struct {
	*copyWait
	began              time.Time
	timeout            time.Duration
	restartsOnProgress bool      // the timeout restarts with each bit of progress
	isStrict           bool      // fail instead of passing with a warning, because the next step destroys a store
	healthySince       time.Time // since when nothing else has blocked the check; zero while something does
}

func newAccountsWait(now time.Time, o Options) *accountsWait {
	return &accountsWait{
		copyWait: newCopyWait(now), began: now, timeout: cmp.Or(o.GateTimeout, o.StallTimeout, DefaultStallTimeout),
		restartsOnProgress: o.GateTimeout == 0, isStrict: o.WaitsForAccounts,
	}
}

// interrupt records that something else is blocking the readiness check, such as a restarting node. Replicas can't be
// expected to advance during that time.
func (w *accountsWait) interrupt() { w.healthySince = time.Time{} }

// isNearTimeout reports whether only a quarter of the timeout is left. The checks that follow this wait need that time.
func (w *accountsWait) isNearTimeout(now time.Time) bool {
	began := w.began
	if w.restartsOnProgress {
		began = w.lastProgressAt
	}
	return now.Sub(began) > w.timeout-w.timeout/4
}

// mayHaveJustFinished reports whether a copy of replicas may have finished so recently that its node still reports it.
// It returns false near the timeout.
func (w *accountsWait) mayHaveJustFinished(now time.Time) bool {
	return len(w.isPending) > 0 && now.Sub(w.lastProgressAt) < copyReportDelay && !w.isNearTimeout(now)
}

// evaluate decides whether the readiness check should keep waiting for the lagging replicas, which must already have
// been passed to observe. It returns a waitReason to keep waiting, a warning to pass despite the lag, or neither if
// nothing lags. In strict mode it never passes with a warning, and returns an error once the copy has stalled.
//
// A stream's target is its last sequence when the wait began. Replicas only have to reach that, because a busy stream
// always has newer messages.
func (w *accountsWait) evaluate(lagging []laggingReplica, now time.Time) (waitReason, warning string, err error) {
	// Streams that have no target yet won't get one.
	w.freezeTargets()
	w.healthySince = cmp.Or(w.healthySince, now) // start of the period in which nothing else has blocked the check
	if len(lagging) == 0 {
		return "", "", nil
	}

	// There are two measures of a stall. Progress means coming closer to the target. Copying also counts any message
	// that a replica receives while it is being copied, even beyond the target. Time during which something else
	// blocked the check doesn't count for either.
	sinceLastCopy := min(now.Sub(w.lastCopiedAt), now.Sub(w.healthySince))
	sinceLastProgress := min(now.Sub(w.lastProgressAt), now.Sub(w.healthySince))

	// Describe the copy in progress, or else one of the lagging replicas.
	example := slices.MinFunc(lagging, func(a, b laggingReplica) int { return cmp.Compare(a.rank(), b.rank()) })
	waitReason = cmp.Or(describeCopy(lagging, sinceLastCopy >= accountsGracePeriod /* isStalled */), example.String())

	const risk = ": it may be unavailable while another node is down"
	switch {
	case w.isStrict && sinceLastCopy >= stallTimeout:
		account, _, _ := strings.Cut(example.Stream, "/")
		return "", "", bus.E(bus.Unavailable, "cannot continue: %s", waitReason).WithHint("unibusctl account show %s", account)
	case w.isStrict: // keep waiting
	case sinceLastProgress >= accountsGracePeriod: // the replicas have stopped catching up
		return "", waitReason + risk, nil
	case w.isNearTimeout(now) && !w.isAnyBelowTarget(lagging): // they lack only messages written during the wait, or have no leader
		return "", waitReason + risk + "; a longer --timeout waits longer", nil
	}
	return waitReason, "", nil
}

// rank orders lagging replicas for a message, lowest first: one that is being copied, which explains a long wait, then
// one without a leader, then the rest.
func (r laggingReplica) rank() int {
	switch {
	case r.isLeaderless:
		return 1
	case r.isCopying:
		return 0
	}
	return 2
}
