package compare

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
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

// sampleSoleCopies polls the message counts of an account's replicas. It returns the samples, by stream name, of the
// streams in which one of the nodes in holders has had messages that both other replicas are missing, throughout
// countPeriod. It returns early once no stream qualifies.
func sampleSoleCopies(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, holders []string) (map[string][]replicaSet, error) {
	ctx, cancel := context.WithTimeout(ctx, soleCopyTimeout)
	defer cancel()

	candidates := map[string][]replicaSet{}
	var began time.Time
	for sampleCount := 0; ; {
		// A poll counts only if every server responded.
		if replicasByNode, err := appstream.ReplicasByNode(ctx, servers, account); err == nil && len(replicasByNode) == len(servers.Nodes) {
			if sampleCount++; sampleCount == 1 {
				began = time.Now()
			}

			// A stream remains a candidate only if it has qualified in every sample so far. One that dropped out
			// earlier has too few samples.
			previous := candidates
			candidates = map[string][]replicaSet{}
			for name, set := range groupByStream(replicasByNode) {
				if samples := append(previous[name], set); len(samples) == sampleCount &&
					slices.Contains(holders, soleHolder(samples)) {
					candidates[name] = samples
				}
			}

			if sampledLongEnough := sampleCount >= minSamples && time.Since(began) >= countPeriod; sampledLongEnough || len(candidates) == 0 {
				return candidates, nil
			}
		}

		if err := stream.Pause(ctx, countInterval); err != nil {
			return nil, fmt.Errorf("the servers did not report the streams of account %s: %w", account, err)
		}
	}
}

// soleHolder returns the node that, in the newest sample, still has messages that all other replicas had already
// dropped in the oldest sample. Each sample holds the counts of one stream's replicas at one time. It returns "" if
// there is no such node. Lag in the other replicas can't cause this, because a lagging follower has dropped fewer
// messages than its leader, never more.
func soleHolder(samples []replicaSet) string {
	oldest, newest := samples[0], samples[len(samples)-1]
	if len(newest) < stream.Replicas || !newest.isSameStreamAs(oldest) {
		return "" // too few replicas, or the stream was recreated or scaled
	}

	for holder, holderReplica := range newest {
		// keptAsMuch reports whether another node, in either sample, had removed no more messages than the holder has
		// now.
		keptAsMuch := func(node string) bool {
			return node != holder && min(absentCount(oldest[node]), absentCount(newest[node])) <= absentCount(holderReplica)
		}
		if holderReplica.State.Messages > 0 && !slices.ContainsFunc(newest.nodes(), keptAsMuch) {
			return holder
		}
	}
	return ""
}

// mayBeRightlyRemoved reports whether at least one other replica may have been right to remove the extra messages that
// holder's replica has. After a crash, a server can keep expired, purged or acknowledged messages for a long time.
func mayBeRightlyRemoved(set replicaSet, holder string, rules appstream.Removal) bool {
	holderReplica := set[holder]
	for node, peer := range set {
		var peerMayBeComplete bool
		switch {
		case node == holder:
			continue
		case peer.State.FirstSeq > holderReplica.State.FirstSeq && holderReplica.OldestAt.Before(rules.ExpiredUntil):
			// The holder's oldest messages may have exceeded the stream's maximum age.
			peerMayBeComplete = true
		case rules.Retention == interestRetention:
			// An interest stream must keep the messages above the consumers' ack floor, so the peer is complete if it
			// has that many. TTLs are no excuse here, because an interest stream would delete whatever its consumers
			// skip.
			peerMayBeComplete = peer.State.Messages >= peer.State.LastSeq-min(rules.AckFloor, peer.State.LastSeq)
		case rules.AllowsTTL:
			peerMayBeComplete = true // any message may have expired
		default:
			// The peer is complete if the only extra messages are older than its first message, as after a purge.
			// Retention is empty if no server reported the stream's rules.
			olderMessages := peer.State.FirstSeq - min(holderReplica.State.FirstSeq, peer.State.FirstSeq)
			peerMayBeComplete = rules.Retention != "" && absentCount(peer) <= absentCount(holderReplica)+olderMessages
		}

		if peerMayBeComplete {
			return true
		}
	}
	return false
}
