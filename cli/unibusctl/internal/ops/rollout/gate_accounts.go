package rollout

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// accountsGracePeriod is how long the gate waits for replicas of application accounts that come no closer to their goals.
const accountsGracePeriod = 30 * time.Second

// copyReportDelay is how long a node may take to notice that its copy has ended.
const copyReportDelay = 8 * time.Second

// accountsWait is the gate's wait for the replicas of application accounts. Without it, the next restart could take the quorum
// from a stream that has not caught up yet. But programs create, scale and break their streams as they like, and must not be able
// to stop a rollout, which may even be what repairs them. So the wait ends when the replicas have the messages from before the wait,
// or stand still.
type accountsWait struct {
	*copyWait
	began        time.Time
	timeout      time.Duration
	isExtended   bool      // the timeout begins anew with each gain
	isStrict     bool      // the gate fails instead of opening, because the next step destroys a store
	healthySince time.Time // since when nothing else has kept the gate closed; zero while something does
}

func newAccountsWait(now time.Time, o Options) *accountsWait {
	return &accountsWait{
		copyWait: newCopyWait(now), began: now, timeout: cmp.Or(o.GateTimeout, o.StallTimeout, gateTimeout),
		isExtended: o.GateTimeout == 0, isStrict: o.WaitsForAccounts,
	}
}

// interrupt notes that something else keeps the gate closed, such as a node that restarts. Its copy cannot advance meanwhile.
func (w *accountsWait) interrupt() { w.healthySince = time.Time{} }

// isNearTimeout reports whether only a quarter of the timeout is left, which the checks need that follow the wait.
func (w *accountsWait) isNearTimeout(now time.Time) bool {
	began := w.began
	if w.isExtended {
		began = w.gainedAt
	}
	return now.Sub(began) > w.timeout-w.timeout/4
}

// hasJustGained reports whether a copy from before the wait may have ended so lately that its node still reports it.
func (w *accountsWait) hasJustGained(now time.Time) bool {
	return len(w.isPending) > 0 && now.Sub(w.gainedAt) < copyReportDelay && !w.isNearTimeout(now)
}

// judge returns why the gate stays closed, or else a warning about the replica that it no longer waits for. It returns an error
// if the gate will not open. The wait must have observed late.
func (w *accountsWait) judge(late []lateReplica, now time.Time) (why, warning string, err error) {
	w.closeGoals()
	w.healthySince = cmp.Or(w.healthySince, now)
	if len(late) == 0 {
		return "", "", nil
	}
	withoutMove := min(now.Sub(w.movedAt), now.Sub(w.healthySince))
	withoutGain := min(now.Sub(w.gainedAt), now.Sub(w.healthySince))
	first := slices.MinFunc(late, func(a, b lateReplica) int { return cmp.Compare(a.rank(), b.rank()) })
	why = cmp.Or(describeCopy(late, withoutMove >= accountsGracePeriod), first.String())
	const risk = ": it may be unavailable while another node is down"
	switch {
	case w.isStrict && withoutMove >= stallTimeout:
		account, _, _ := strings.Cut(first.Stream, "/")
		return "", "", bus.E(bus.Unavailable, "cannot continue: %s", why).WithHint("unibusctl account show %s", account)
	case w.isStrict:
	case withoutGain >= accountsGracePeriod:
		return "", why + risk, nil
	case w.isNearTimeout(now) && !w.isAnyShortOfGoal(late):
		return "", why + risk + "; a longer --timeout waits longer", nil
	}
	return why, "", nil
}

// rank orders late replicas for a message: first one that explains a long wait, and then the worst.
func (r lateReplica) rank() int {
	switch {
	case r.isLeaderless:
		return 1
	case r.isCopying:
		return 0
	}
	return 2
}
