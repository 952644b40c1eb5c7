package compare

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// soleCopyTimeout limits how long SoleCopies waits for enough answers from the servers.
const soleCopyTimeout = time.Minute

// SoleCopies returns the streams of an account in which one of the nodes in holders has messages that both other
// replicas are missing. It compares message counts, and ignores replicas that are merely behind. It samples the counts
// for a while, but stops as soon as no stream qualifies, which in a healthy account is usually after one request.
func SoleCopies(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, holders []string) ([]replica.Difference, error) {
	candidates, err := sampleSoleCopies(ctx, servers, account, holders)
	if err != nil || len(candidates) == 0 {
		return nil, err
	}

	// Rule out harmless explanations: the holder may be behind, or the other replicas may have been right to remove the
	// messages.
	removalRules, err := appstream.RemovalRules(ctx, servers, account)
	if err != nil {
		return nil, err
	}
	faults, err := sys.AppFaults(ctx, servers.Conn, len(servers.Nodes))
	if err != nil {
		return nil, err
	}

	var soleCopies []replica.Difference
	for _, name := range slices.Sorted(maps.Keys(candidates)) {
		samples := candidates[name]
		newest := samples[len(samples)-1]
		holder := soleHolder(samples)
		fullName := newest[holder].FullName()

		isBehind := slices.ContainsFunc(faults[holder], func(f sys.StoreFault) bool { return f.Stream == fullName })
		if !isBehind && !mayBeRightlyRemoved(newest, holder, removalRules[name]) {
			soleCopies = append(soleCopies, replica.Difference{Stream: fullName, Holder: holder, Found: newest.describeCounts()})
		}
	}
	return soleCopies, nil
}

// sampleSoleCopies finds the streams of an account in which one of nodesOfInterest is the only node that has some
// messages. One look at the message counts can mislead, so it polls them for countPeriod, and keeps only the streams
// for which this holds in every poll. It returns those streams' samples, by stream name.
func sampleSoleCopies(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, nodesOfInterest []string) (map[string][]replicaSet, error) {
	ctx, cancel := context.WithTimeout(ctx, soleCopyTimeout)
	defer cancel()

	candidates := map[string][]replicaSet{}
	var began time.Time
	sampleCount := 0
	for {
		// If a server doesn't respond, ignore this poll and try again.
		replicasByNode, err := appstream.ReplicasByNode(ctx, servers, account)
		if err == nil && len(replicasByNode) == len(servers.Nodes) {
			if sampleCount == 0 {
				began = time.Now()
			}
			sampleCount++

			// Add this sample to each stream's earlier ones, and keep the streams that still qualify. A stream that
			// failed once has lost its earlier samples, so it has fewer than sampleCount, and stays out.
			previous := candidates
			candidates = map[string][]replicaSet{}
			for name, set := range groupByStream(replicasByNode) {
				samples := append(previous[name], set)
				if len(samples) == sampleCount && slices.Contains(nodesOfInterest, soleHolder(samples)) {
					candidates[name] = samples
				}
			}

			sampledLongEnough := sampleCount >= minSamples && time.Since(began) >= countPeriod
			if sampledLongEnough || len(candidates) == 0 {
				return candidates, nil
			}
		}

		if err := tick.Pause(ctx, countInterval); err != nil {
			return nil, fmt.Errorf("the servers did not report the streams of account %s: %w", account, err)
		}
	}
}

// soleHolder returns the one node whose replica of a stream has messages that all others lack, or "" if there is none.
// samples are polls of the replicas' message counts, oldest first.
//
// It compares how many messages are absent from each replica, up to its last sequence. If the last sequence is 100 and
// the replicas have 100, 90 and 90 messages, then 0, 10 and 10 are absent, and the first is the sole holder. Lag in the
// others can't cause that, because a lagging replica has removed fewer messages, never more.
func soleHolder(samples []replicaSet) string {
	oldest, newest := samples[0], samples[len(samples)-1]
	if len(newest) < stream.Replicas || !newest.isSameStreamAs(oldest) {
		return "" // too few replicas, or the stream was recreated or scaled
	}

	for holder, holderReplica := range newest {
		// Try each node as the holder. Another node rules that out if, in the first or the last sample, it had no more
		// absent messages than the holder has now.
		rulesOut := func(node string) bool {
			return node != holder && min(absentCount(oldest[node]), absentCount(newest[node])) <= absentCount(holderReplica)
		}
		if holderReplica.State.Messages > 0 && !slices.ContainsFunc(newest.nodes(), rulesOut) {
			return holder
		}
	}
	return ""
}

// mayBeRightlyRemoved is called when holder's replica of a stream has more messages than the others. That needn't mean
// that the others have lost any, because after a crash a server can keep expired, purged or acknowledged messages for a
// long time. It reports whether the stream's rules could explain what at least one peer is lacking.
func mayBeRightlyRemoved(set replicaSet, holder string, rules appstream.Removal) bool {
	holderReplica := set[holder]
	for node, peer := range set {
		var peerMayBeRight bool
		switch {
		case node == holder:
			continue
		case peer.State.FirstSeq > holderReplica.State.FirstSeq && holderReplica.OldestAt.Before(rules.ExpiredUntil):
			// The holder's extra messages are at the front, and were stored before ExpiredUntil, so they may be past
			// the maximum age.
			peerMayBeRight = true
		case rules.Retention == interestRetention:
			// An interest stream needs only the messages above its consumers' ack floor. With last sequence 100 and an
			// ack floor of 80, a peer with 20 messages has them all. This test applies even if TTLs are allowed,
			// because a mistake is costly here: the stream would delete whatever its consumers skip.
			peerMayBeRight = peer.State.Messages >= peer.State.LastSeq-min(rules.AckFloor, peer.State.LastSeq)
		case rules.AllowsTTL:
			peerMayBeRight = true // any message may have expired
		default:
			// A purge removes messages from the front. If the holder starts at sequence 1 and the peer at 31, that
			// explains up to 30 more absent messages on the peer. Don't assume this if Retention is empty, which means
			// that no server reported the rules.
			extraAtFront := peer.State.FirstSeq - min(holderReplica.State.FirstSeq, peer.State.FirstSeq)
			peerMayBeRight = rules.Retention != "" && absentCount(peer) <= absentCount(holderReplica)+extraAtFront
		}

		if peerMayBeRight {
			return true
		}
	}
	return false
}
