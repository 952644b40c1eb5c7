package gate

import (
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/tick"
)

// This file keeps a rollout from restarting the next node while another node has suspect replicas, which may be missing
// messages. The restart would move consumers to that node, and they would skip those messages.

// comparisonTimeout is how long the readiness check waits for the nodes to compare their replicas, once everything else
// is healthy. The nodes start comparing again each time one of them has been away.
const comparisonTimeout = time.Minute

// comparisonWait tracks how long the readiness check has waited for the nodes to compare their replicas after a node
// has rejoined. The zero value is ready for use.
type comparisonWait struct {
	since time.Time
}

// checkComparisons is the third part of the readiness check. If status has passed so far, it keeps the check waiting
// while nodes are comparing their replicas with their peers', and adds any resulting warning. It fetches the nodes'
// health again, because a node can compare a replica only once that replica has caught up.
func (g *Gate) checkComparisons(ctx context.Context, status readinessStatus, wait *comparisonWait, exceptNode string) (readinessStatus, error) {
	if status.waitReason != "" {
		*wait = comparisonWait{} // restarts the timeout for the comparisons
		return status, nil
	}

	health, err := g.Reach.Health(ctx)
	if err != nil {
		return status, err
	}

	waitReason, warning := wait.evaluate(health, exceptNode, g.WaitsForAccounts, g.Now())
	status.waitReason = waitReason
	if warning != "" && !slices.Contains(status.warnings, warning) {
		status.warnings = append(status.warnings, warning)
	}
	return status, nil
}

// evaluate decides whether the readiness check must wait for the nodes to verify their replicas. It returns a
// waitReason to keep waiting, a warning to pass with, or neither. exceptNode is ignored. There are two reasons to wait:
//
//   - A node has suspect replicas (which may be missing messages), and asks the others to wait. With isStrict, it
//     needn't ask. Otherwise suspect replicas only cause a warning.
//   - A node is still comparing its replicas with its peers', or is about to because a peer has just returned. After
//     comparisonTimeout, that becomes a warning.
func (w *comparisonWait) evaluate(health []nodes.Health, exceptNode string, isStrict bool, now time.Time) (waitReason, warning string) {
	if waitReason, warning = checkSuspectReplicas(health, exceptNode, isStrict); waitReason != "" {
		return waitReason, ""
	}

	// Find the first node that hasn't finished comparing. It decides the result, and all nodes share one timer.
	areAllReady := nodes.CountReady(health) == len(health)
	for _, n := range health {
		// A node stops asking the others to wait while a peer is down, and needs a few seconds to notice that it is back.
		isAboutToCompare := areAllReady && n.Doubts != nil && strings.HasSuffix(n.Doubts.What, condition.AwaitsPeersSuffix)

		switch {
		case n.Node == exceptNode, !n.IsComparing && !isAboutToCompare:
			continue
		case w.since.IsZero(): // the wait begins
			w.since = now
		case now.Sub(w.since) < comparisonTimeout: // the wait continues
		case n.Doubts != nil:
			return "", n.DescribeDoubts()
		default:
			return "", n.Node + " has not been able to compare all its replicas with those of the other nodes"
		}
		return n.Node + " compares its replicas with those of the other nodes", "" // keep waiting
	}
	return "", warning // no node is comparing
}

// checkSuspectReplicas looks for nodes, other than exceptNode, that report replicas which may be missing messages. It
// returns a waitReason if such a node asks the others not to restart yet, and otherwise only a warning. isStrict, for a
// step that destroys a store, makes any such node a reason to wait.
func checkSuspectReplicas(health []nodes.Health, exceptNode string, isStrict bool) (waitReason, warning string) {
	for _, n := range health {
		switch {
		case n.Doubts == nil, n.Node == exceptNode: // Doubts is nil if the node has no such replicas
		case n.Doubts.Waits, isStrict:
			return n.DescribeDoubts(), ""
		default:
			warning = n.DescribeDoubts()
		}
	}
	return "", warning
}

// RequirePeersComplete returns an error if another node has suspect replicas, which may be missing messages. Erasing
// node would then leave only one replica that is known to be complete. With --discard-last-copies the check is looser,
// and counts only a peer that currently asks the others not to restart.
func (g *Gate) RequirePeersComplete(ctx context.Context, node string, discardsLastCopies bool) error {
	health, err := g.Reach.Health(ctx)
	if reason, _ := checkSuspectReplicas(health, node, !discardsLastCopies); reason != "" {
		return bus.E(bus.Unavailable, "it isn't safe to copy data from the other nodes, so "+
			"node %s cannot be refilled yet: %s", node, reason).WithHint("unibusctl cluster wait")
	}
	return err
}

// WaitUntilNotSuspect waits until a restarted node is ready, has compared its replicas with its peers', and reports
// none as suspect (possibly missing messages; health.Doubts). It fails if replicas remain suspect and the node no
// longer asks others to wait for it.
func (g *Gate) WaitUntilNotSuspect(ctx context.Context, node string) error {
	lastPrinted := ""
	wait := newCopyWait(g.Now())

	for tick.Pause(ctx, PollInterval) == nil {
		_, _, _ = g.pollCopyProgress(ctx, wait, node) // called only to extend ctx's timeout while a copy advances

		switch health, err := g.HealthOf(ctx, node); {
		case err != nil:
			return err
		case !health.Ready: // still starting
		case health.Doubts == nil && health.IsComparing: // too early to tell
		case health.Doubts == nil:
			return nil
		case !health.Doubts.Waits:
			return bus.E(bus.Unavailable, "node %s was restarted, but %s", node, health.Doubts.What).WithHint("unibusctl cluster status")
		case health.Doubts.What != lastPrinted:
			lastPrinted = health.Doubts.What
			g.Infof("waiting for %s: %s", node, lastPrinted)
		}
	}

	return bus.E(bus.Unavailable, "node %s was restarted, but has not finished checking and copying its replicas yet",
		node).WithHint("unibusctl cluster wait")
}
