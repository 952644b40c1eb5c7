package compare

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file compares the replicas of a stream by what their servers count, without reading a message.

const (
	// countPeriod is how long counts must differ, or a leader be missing, before that is reported. It is longer than an election.
	countPeriod = 12 * time.Second

	// countInterval is the pause between two samples of the servers' message counts.
	countInterval = 500 * time.Millisecond
	// minSamples is how many times all servers must respond during countPeriod before their counts are evaluated.
	minSamples = 4
)

// replicaSet is one sample of a stream: the state of each of its replicas at one moment, by node.
type replicaSet map[string]appstream.Replica

// groupByStream turns each node's list of replicas into one replicaSet per stream, keyed by stream name.
func groupByStream(replicasByNode map[string][]appstream.Replica) map[string]replicaSet {
	sets := map[string]replicaSet{}
	for node, replicas := range replicasByNode {
		for _, r := range replicas {
			if sets[r.Name] == nil {
				sets[r.Name] = replicaSet{}
			}
			sets[r.Name][node] = r
		}
	}
	return sets
}

func (s replicaSet) nodes() []string { return slices.Sorted(maps.Keys(s)) }

func (s replicaSet) describeCounts() string {
	var parts []string
	for _, node := range s.nodes() {
		parts = append(parts, fmt.Sprintf("%s holds %d messages up to %d", node, s[node].State.Messages, s[node].State.LastSeq))
	}
	return strings.Join(parts, ", ")
}

// absentCount returns how many of the messages up to r's last sequence r has removed or never stored.
func absentCount(r appstream.Replica) uint64 {
	return r.State.LastSeq - min(r.State.Messages, r.State.LastSeq)
}

// wantedReplicas returns how many replicas the stream should have: the highest configured number, or the number of
// replicas in s if that is larger.
func (s replicaSet) wantedReplicas() int {
	wanted := len(s)
	for _, r := range s {
		wanted = max(wanted, r.Replicas)
	}
	return wanted
}

// hasLeader reports whether a replica says that it is the leader. What followers say does not count, because a
// follower still names a leader that is gone.
func (s replicaSet) hasLeader() bool {
	return slices.ContainsFunc(s.nodes(), func(node string) bool { return s[node].Leader == node })
}

// isInSync reports whether the stream has a leader, all of its replicas are present, and they have the same message
// count and the same first and last sequence.
func (s replicaSet) isInSync() bool {
	distinctCounts := map[[3]uint64]bool{}
	for _, r := range s {
		firstSeq := r.State.FirstSeq
		if r.State.Messages == 0 { // servers report different first sequences for an empty stream
			firstSeq = 0
		}
		distinctCounts[[3]uint64{r.State.Messages, firstSeq, r.State.LastSeq}] = true
	}

	return len(distinctCounts) == 1 && len(s) == s.wantedReplicas() && s.hasLeader()
}

func (s replicaSet) isEmptyEverywhere() bool {
	return s.isInSync() && s[s.nodes()[0]].State.Messages == 0
}

// isSameStreamAs reports whether two samples have replicas on the same nodes and with the same creation times, which
// means that no application has recreated or scaled the stream between them.
func (s replicaSet) isSameStreamAs(other replicaSet) bool {
	return maps.EqualFunc(s, other, func(a, b appstream.Replica) bool { return a.Created.Equal(b.Created) })
}

// replaces reports whether an application has deleted the stream of an earlier sample and recreated it as s. That is
// the case if every replica in s was created after every replica in earlier.
func (s replicaSet) replaces(earlier replicaSet) bool {
	for _, newReplica := range s {
		for _, oldReplica := range earlier {
			if !newReplica.Created.After(oldReplica.Created) {
				return false
			}
		}
	}
	return true
}

// compareCounts compares the replicas of each stream by sampling their message counts, and updates the stream's result.
// It is the fallback for streams whose messages weren't compared.
func (c appComparer) compareCounts(ctx context.Context, login accountLogin, account bus.AppAccount, streams []*appStream) {
	samplesByStream := c.sampleCounts(ctx, account, streams)

	for _, s := range streams {
		samples := samplesByStream[s.name]
		if len(samples) > 0 && len(samples[len(samples)-1]) == 0 {
			// No server had a replica in the newest sample.
			s.isDeleted = true
			continue
		}

		var caveats countCaveats

		// If the replicas never matched, ask the leader whether something harmless could explain that.
		if !slices.ContainsFunc(samples, replicaSet.isInSync) && slices.ContainsFunc(samples, replicaSet.hasLeader) {
			infoAfter, _ := login.streamInfo(ctx, s.name) // on error this is nil, and no difference counts as certain
			caveats = newCountCaveats(s.info, infoAfter)
		}
		s.result = evaluateCounts(s.result, samples, caveats)
	}
}

// sampleCounts polls the servers' message counts until the replicas of every stream have been in sync at least once, or
// until countPeriod has passed. It returns each stream's samples by stream name, oldest first. A poll counts only if
// every server responded.
func (c appComparer) sampleCounts(ctx context.Context, account bus.AppAccount, streams []*appStream) map[string][]replicaSet {
	samples := map[string][]replicaSet{}
	needsSamples := func(s *appStream) bool { return !slices.ContainsFunc(samples[s.name], replicaSet.isInSync) }

	for began := time.Now(); slices.ContainsFunc(streams, needsSamples) && time.Since(began) < countPeriod; {
		if replicasByNode, err := appstream.ReplicasByNode(ctx, c.survey, account); err == nil &&
			len(replicasByNode) == len(c.survey.Nodes) {
			sets := groupByStream(replicasByNode)
			for _, s := range streams {
				samples[s.name] = append(samples[s.name], sets[s.name])
			}
		}

		if tick.Pause(ctx, countInterval) != nil {
			return nil // ctx is canceled, and samples from a shorter period are inconclusive
		}
	}
	return samples
}

// countCaveats describes the causes, other than corruption, that can make the message counts of a stream's replicas
// differ for a long time. With the zero value, no difference is certain to be corruption.
type countCaveats struct {
	currentNodes []string // nodes that the leader reported as current both before and after sampling; others may just lag
	hasTTL       bool     // any message may expire, and each replica removes it on its own timer
	// hasInterestRetention matters because, in such a stream, a server that was killed may keep messages that no
	// consumer wants for several minutes.
	hasInterestRetention bool
	// expiredUntil is the time before which messages may have exceeded the stream's maximum age. It is zero if the
	// stream has no maximum age.
	expiredUntil time.Time
}

// newCountCaveats finds the harmless reasons why a stream's replicas may have different counts. before and after are
// the leader's stream info from before and after sampling. If either is nil, it returns the zero value, with which no
// difference is certain.
func newCountCaveats(before, after *appStreamInfo) (caveats countCaveats) {
	if before == nil || after == nil {
		return caveats
	}

	// Keep the nodes that were up to date both before and after sampling. The others may just be lagging.
	caveats.currentNodes = slices.DeleteFunc(before.currentNodes(),
		func(node string) bool { return !slices.Contains(after.currentNodes(), node) })
	caveats.hasTTL = after.Config.AllowTTL
	caveats.hasInterestRetention = after.Config.Retention == interestRetention
	if maxAge := after.Config.MaxAge; maxAge > 0 {
		caveats.expiredUntil = after.Now.Add(stream.ClockTolerance - maxAge) // messages older than this may have expired
	}
	return caveats
}

// evaluateCounts fills in and returns the result for a stream whose messages weren't compared, based on samples of its
// replicas' message counts (oldest first). result.Compared says which method gave an answer. If the samples are
// inconclusive, it stays NotCompared, and result.Why gives the reason.
func evaluateCounts(result AppComparison, samples []replicaSet, caveats countCaveats) AppComparison {
	inSyncIndex := slices.IndexFunc(samples, replicaSet.isInSync)
	switch {
	case inSyncIndex >= 0 && samples[inSyncIndex].isEmptyEverywhere():
		// An empty stream has no messages to read, so matching counts amount to a full comparison.
		result.Compared = ByMessages
		result.Why = ""
		result.ReadFailed = false
	case inSyncIndex >= 0:
		result.Compared = ByCounts
	case len(samples) < minSamples && result.ReadFailed: // keep the read's error in result.Why: it is more informative
	case len(samples) < minSamples:
		result.Why = "the servers did not report it in time"
	case slices.ContainsFunc(samples, func(s replicaSet) bool { return !s.isSameStreamAs(samples[0]) }):
		result.Why = "it was replaced or scaled meanwhile"
	case !slices.ContainsFunc(samples, replicaSet.hasLeader):
		result.Leaderless = true
		result.Why = "it has no leader"
	case len(samples[0]) < 2:
		result.Why = "only one server has reported a replica"
	default:
		// The replicas were never in sync, so look for a difference that lasted through all samples.
		result.Compared = ByCounts
		result.Differences = countDifferences(result.Stream, samples, caveats)
		result.Incomplete = incompleteNodes(samples)
	}

	if result.Compared != NotCompared {
		sample := samples[max(inSyncIndex, 0)] // the sample that was in sync, or else the first
		result.Nodes = sample.nodes()
		result.Replicas = sample.wantedReplicas()
	}
	if result.Compared == ByCounts && len(result.Nodes) < result.Replicas {
		result.Why = "only the replicas on " + strings.Join(result.Nodes, " and ") + " were reported"
	}
	return result
}

// incompleteNodes returns the nodes whose replica of a stream was missing some of another replica's messages in all
// samples. A sample is one poll of all replicas' message counts. The cause may be corruption or merely lag.
func incompleteNodes(samples []replicaSet) (incomplete []string) {
	nodes := samples[0].nodes()
	for _, node := range nodes {
		hasMoreMessages := func(peer string) bool {
			isMissing, _ := isMissingMessagesOf(node, peer, samples, countCaveats{}) // the caveats affect only the certainty, which is ignored
			return isMissing
		}
		if slices.ContainsFunc(nodes, hasMoreMessages) {
			incomplete = append(incomplete, node)
		}
	}
	return incomplete
}

// countDifferences looks for replicas of the named stream that have lost messages, judging by several polls (samples)
// of their message counts. All samples must have the same nodes.
//
// It returns one Difference that sums up what it found, or an empty slice. The Difference's Lags field means
// "uncertain": something harmless, such as lag, may explain it. Otherwise it is certain to be corruption.
func countDifferences(name string, samples []replicaSet, caveats countCaveats) []replica.Difference {
	newest := samples[len(samples)-1]
	nodes := newest.nodes()
	diff := replica.Difference{Stream: name}

	// Compare each replica with each other one.
	nodesMissing, nodesHolding := map[string]bool{}, map[string]bool{}
	differingPairs := 0
	for _, node := range nodes {
		for _, peer := range nodes {
			if isMissing, isCertain := isMissingMessagesOf(node, peer, samples, caveats); isMissing {
				differingPairs++
				nodesMissing[node] = true
				nodesHolding[peer] = true
				diff.Lags = diff.Lags || !isCertain
			}
		}
	}

	// Look for an odd one out, which differs from all of its peers: the only node that has the messages (Holder), or
	// the only one that is missing them (Node).
	diff.Found = newest.describeCounts()
	switch peerCount := len(nodes) - 1; {
	case differingPairs == 0:
		return []replica.Difference{}
	case differingPairs < peerCount:
		// There is no odd one out. For example, n1 differs from n2, but n3 can't be told apart from either. So the
		// difference is too small to be sure of.
		diff.Lags = true
	case len(nodesHolding) == 1:
		diff.Holder = slices.Collect(maps.Keys(nodesHolding))[0]
	case len(nodesMissing) == 1:
		diff.Node = slices.Collect(maps.Keys(nodesMissing))[0]
	}

	// With interest retention, a server that was killed may keep unwanted messages. So the difference is certain only
	// if a single node is missing messages.
	diff.Lags = diff.Lags || (caveats.hasInterestRetention && diff.Node == "")
	return []replica.Difference{diff}
}

// isMissingMessagesOf reports whether node's replica of a stream is missing messages that peer's replica has. isCertain
// is true if neither lag nor expiry can explain that.
//
// Replicas of a busy stream are polled at slightly different moments, so their counts hardly ever match. That is why
// this takes several samples, oldest first. A healthy replica should by the last sample have done what its peer had
// done by the first.
func isMissingMessagesOf(node, peer string, samples []replicaSet, caveats countCaveats) (isMissing, isCertain bool) {
	oldest, newest := samples[0], samples[len(samples)-1]
	areBothCurrent := slices.Contains(caveats.currentNodes, node) && slices.Contains(caveats.currentNodes, peer)

	// Case 1: messages are missing at the end. node hasn't moved at all, and peer was already further at the start.
	if lastSeq := oldest[node].State.LastSeq; newest[node].State.LastSeq == lastSeq && lastSeq < oldest[peer].State.LastSeq {
		return true, areBothCurrent
	}

	// Case 2: messages are missing further back. A replica with last sequence 100 and 90 messages has 10 absent.
	// Healthy replicas remove the same messages, so node has lost some if it always has more absent than peer ever has.
	minAbsentOnNode, maxAbsentOnPeer := absentCount(oldest[node]), uint64(0)
	for _, s := range samples {
		minAbsentOnNode = min(minAbsentOnNode, absentCount(s[node]))
		maxAbsentOnPeer = max(maxAbsentOnPeer, absentCount(s[peer]))
	}

	// That says nothing if peer is so far behind that it still hasn't reached where node was at the start.
	if minAbsentOnNode <= maxAbsentOnPeer || newest[peer].State.LastSeq < oldest[node].State.LastSeq {
		return false, false
	}
	// peer's extra messages may have expired without being removed yet, because a replica's expiry timer can be a whole
	// period late. With TTLs, that can be any message. With a maximum age, it can only be the oldest ones.
	peerHasOlder := newest[peer].State.FirstSeq < oldest[node].State.FirstSeq
	mayHoldExpired := caveats.hasTTL || (peerHasOlder && newest[peer].OldestAt.Before(caveats.expiredUntil))
	return true, areBothCurrent && !mayHoldExpired
}
