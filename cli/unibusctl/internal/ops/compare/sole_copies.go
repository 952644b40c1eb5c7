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

// SoleCopies returns the streams of an account in which one of the holders has messages that both other replicas are missing. It
// compares counts, and ignores replicas that are merely behind. In a healthy account it returns as soon as the counts allow, which is
// usually after one request.
func SoleCopies(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, holders []string) ([]replica.Difference, error) {
	suspects, err := sampleSoleCopies(ctx, servers, account, holders)
	if err != nil || len(suspects) == 0 {
		return nil, err
	}
	removals, err := appstream.RemovalRules(ctx, servers, account)
	if err != nil {
		return nil, err
	}
	faults, err := sys.AppFaults(ctx, servers.Conn, len(servers.Nodes))
	if err != nil {
		return nil, err
	}
	var found []replica.Difference
	for _, name := range slices.Sorted(maps.Keys(suspects)) {
		samples := suspects[name]
		newest := samples[len(samples)-1]
		holder := soleHolder(samples)
		fullName := newest[holder].FullName()
		isBehind := slices.ContainsFunc(faults[holder], func(f sys.StoreFault) bool { return f.Stream == fullName })
		if !isBehind && !isSurplusUnwanted(newest, holder, removals[name]) {
			found = append(found, replica.Difference{Stream: fullName, Holder: holder, Found: newest.describeCounts()})
		}
	}
	return found, nil
}

// sampleSoleCopies returns the samples of the streams that have had a sole holder for countPeriod, by stream name.
func sampleSoleCopies(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, holders []string) (map[string][]replicaSet, error) {
	ctx, cancel := context.WithTimeout(ctx, soleCopyTimeout)
	defer cancel()
	suspects := map[string][]replicaSet{}
	var began time.Time
	for count := 0; ; {
		if held, err := appstream.ReplicasByNode(ctx, servers, account); err == nil && len(held) == len(servers.Nodes) {
			if count++; count == 1 {
				began = time.Now()
			}
			earlier := suspects
			suspects = map[string][]replicaSet{}
			for name, set := range replicaSets(held) {
				if samples := append(earlier[name], set); len(samples) == count && slices.Contains(holders, soleHolder(samples)) {
					suspects[name] = samples
				}
			}
			if isLasting := count >= minSamples && time.Since(began) >= countPeriod; isLasting || len(suspects) == 0 {
				return suspects, nil
			}
		}
		if err := stream.Pause(ctx, countInterval); err != nil {
			return nil, fmt.Errorf("the servers did not report the streams of account %s: %w", account, err)
		}
	}
}

// soleHolder returns the node that, in the newest sample, still has messages that the other replicas had already dropped in the
// oldest. It returns "" if there is none. A follower that lags has dropped fewer messages than its leader, never more.
func soleHolder(samples []replicaSet) string {
	oldest, newest := samples[0], samples[len(samples)-1]
	if len(newest) < stream.Replicas || !newest.isSameStreamAs(oldest) {
		return ""
	}
	for holder, own := range newest {
		hasAsMuch := func(node string) bool {
			return node != holder && min(removed(oldest[node]), removed(newest[node])) <= removed(own)
		}
		if own.State.Messages > 0 && !slices.ContainsFunc(newest.nodes(), hasAsMuch) {
			return holder
		}
	}
	return ""
}

// isSurplusUnwanted reports whether the other replicas may have been right to drop the holder's extra messages. A server can keep
// expired, purged or acknowledged messages for a long time after a crash.
func isSurplusUnwanted(set replicaSet, holder string, rules appstream.Removal) bool {
	own := set[holder]
	for node, other := range set {
		var isComplete bool
		switch {
		case node == holder:
			continue
		case other.State.FirstSeq > own.State.FirstSeq && own.OldestAt.Before(rules.ExpiredUntil):
			isComplete = true
		case rules.Retention == interestRetention: // even with TTLs, because this stream would delete what its consumers skip
			isComplete = other.State.Messages >= other.State.LastSeq-min(rules.AckFloor, other.State.LastSeq)
		case rules.AllowsTTL:
			isComplete = true
		default:
			older := other.State.FirstSeq - min(own.State.FirstSeq, other.State.FirstSeq)
			isComplete = rules.Retention != "" && removed(other) <= removed(own)+older
		}
		if isComplete {
			return true
		}
	}
	return false
}
