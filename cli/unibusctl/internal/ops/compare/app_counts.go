package compare

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/appstream"
)

// This file compares the replicas of a stream by what their servers count, without reading a message.

const (
	// countPeriod is how long counts must differ, or a leader be missing, before that is reported. It is longer than an election.
	countPeriod   = 12 * time.Second
	countInterval = 500 * time.Millisecond
	// minSamples is how often all servers must have answered in that period.
	minSamples = 4
)

// replicaSet has the replicas of one stream at one moment, by node.
type replicaSet map[string]appstream.Replica

// replicaSets groups the servers' replicas by the names of their streams.
func replicaSets(held map[string][]appstream.Replica) map[string]replicaSet {
	sets := map[string]replicaSet{}
	for node, replicas := range held {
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

// removed returns how many messages a replica has removed or never stored.
func removed(r appstream.Replica) uint64 {
	return r.State.LastSeq - min(r.State.Messages, r.State.LastSeq)
}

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

// agrees reports whether the stream has a leader and all its replicas, and these have the same counts.
func (s replicaSet) agrees() bool {
	counts := map[[3]uint64]bool{}
	for _, r := range s {
		first := r.State.FirstSeq
		if r.State.Messages == 0 { // servers report different first sequences for an empty stream
			first = 0
		}
		counts[[3]uint64{r.State.Messages, first, r.State.LastSeq}] = true
	}
	return len(counts) == 1 && len(s) == s.wantedReplicas() && s.hasLeader()
}

func (s replicaSet) isEmptyEverywhere() bool {
	return s.agrees() && s[s.nodes()[0]].State.Messages == 0
}

// isSameStreamAs reports whether no program has replaced or scaled the stream between two samples.
func (s replicaSet) isSameStreamAs(o replicaSet) bool {
	return maps.EqualFunc(s, o, func(a, b appstream.Replica) bool { return a.Created.Equal(b.Created) })
}

// replaces reports whether a program has deleted the stream of an earlier sample, and created s under its name.
func (s replicaSet) replaces(earlier replicaSet) bool {
	for _, now := range s {
		for _, then := range earlier {
			if !now.Created.After(then.Created) {
				return false
			}
		}
	}
	return true
}

// compareCounts completes the results of the streams by their counts.
func (c appComparer) compareCounts(ctx context.Context, login accountLogin, account bus.AppAccount, streams []*appStream) {
	samples := c.sampleCounts(ctx, account, streams)
	for _, s := range streams {
		own := samples[s.name]
		if len(own) > 0 && len(own[len(own)-1]) == 0 {
			s.isDeleted = true
			continue
		}
		var doubts countDoubts
		if !slices.ContainsFunc(own, replicaSet.agrees) && slices.ContainsFunc(own, replicaSet.hasLeader) {
			after, _ := login.streamInfo(ctx, s.name) // without it no difference is certain
			doubts = newCountDoubts(s.info, after)
		}
		s.result = judgeCounts(s.result, own, doubts)
	}
}

// sampleCounts asks the servers about the streams until the replicas of each have agreed once, or for countPeriod. It returns the
// samples by the names of the streams, oldest first, and drops the samples in which a server was late.
func (c appComparer) sampleCounts(ctx context.Context, account bus.AppAccount, streams []*appStream) map[string][]replicaSet {
	samples := map[string][]replicaSet{}
	isOpen := func(s *appStream) bool { return !slices.ContainsFunc(samples[s.name], replicaSet.agrees) }
	for began := time.Now(); slices.ContainsFunc(streams, isOpen) && time.Since(began) < countPeriod; {
		if held, err := appstream.ReplicasByNode(ctx, c.survey, account); err == nil && len(held) == len(c.survey.Nodes) {
			sets := replicaSets(held)
			for _, s := range streams {
				samples[s.name] = append(samples[s.name], sets[s.name])
			}
		}
		if stream.Pause(ctx, countInterval) != nil {
			return nil // a shorter period proves nothing
		}
	}
	return samples
}

// countDoubts holds the causes, other than damage, that can make the counts of replicas differ for a long time. With the zero value,
// no difference is certain.
type countDoubts struct {
	current []string // the nodes that the leader has called current, before and after the samples
	hasTTL  bool     // any message may expire, and each replica removes it by a timer of its own
	// hasInterest is set for interest retention. A server that was killed may keep messages for minutes that no consumer wants.
	hasInterest bool
	// expiredUntil is the time before which messages may have exceeded the stream's maximum age. It is zero if the
	// stream has no maximum age.
	expiredUntil time.Time
}

// newCountDoubts reads what the leader has said before and after the samples. Each may be nil.
func newCountDoubts(before, after *appStreamInfo) (d countDoubts) {
	if before == nil || after == nil {
		return d
	}
	d.current = slices.DeleteFunc(before.currentNodes(), func(node string) bool { return !slices.Contains(after.currentNodes(), node) })
	d.hasTTL = after.Config.AllowTTL
	d.hasInterest = after.Config.Retention == interestRetention
	if maxAge := after.Config.MaxAge; maxAge > 0 {
		d.expiredUntil = after.Now.Add(stream.ClockTolerance - maxAge)
	}
	return d
}

// judgeCounts completes the result of a stream that was not read.
func judgeCounts(result AppComparison, samples []replicaSet, doubts countDoubts) AppComparison {
	agreed := slices.IndexFunc(samples, replicaSet.agrees)
	switch {
	case agreed >= 0 && samples[agreed].isEmptyEverywhere():
		result.Compared = ByMessages
		result.Why = ""
		result.ReadFailed = false
	case agreed >= 0:
		result.Compared = ByCounts
	case len(samples) < minSamples && result.ReadFailed: // the error of the read says more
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
		result.Compared = ByCounts
		result.Differences = countDifferences(result.Stream, samples, doubts)
		result.Incomplete = incompleteNodes(samples)
	}
	if result.Compared != NotCompared {
		compared := samples[max(agreed, 0)]
		result.Nodes = compared.nodes()
		result.Replicas = compared.wantedReplicas()
	}
	if result.Compared == ByCounts && len(result.Nodes) < result.Replicas {
		result.Why = "only the replicas on " + strings.Join(result.Nodes, " and ") + " were reported"
	}
	return result
}

func incompleteNodes(samples []replicaSet) (incomplete []string) {
	nodes := samples[0].nodes()
	for _, a := range nodes {
		hasMore := func(b string) bool { lacks, _ := lacksMessagesOf(a, b, samples, countDoubts{}); return lacks }
		if slices.ContainsFunc(nodes, hasMore) {
			incomplete = append(incomplete, a)
		}
	}
	return incomplete
}

// countDifferences returns the lasting difference between the replicas, if there is one. All samples have the same nodes.
func countDifferences(name string, samples []replicaSet, doubts countDoubts) []replica.Difference {
	newest := samples[len(samples)-1]
	nodes := newest.nodes()
	d := replica.Difference{Stream: name}
	lacking, holding := map[string]bool{}, map[string]bool{}
	pairs := 0
	for _, a := range nodes {
		for _, b := range nodes {
			if lacks, isCertain := lacksMessagesOf(a, b, samples, doubts); lacks {
				pairs++
				lacking[a] = true
				holding[b] = true
				d.Lags = d.Lags || !isCertain
			}
		}
	}
	d.Found = newest.describeCounts()
	switch others := len(nodes) - 1; {
	case pairs == 0:
		return []replica.Difference{}
	case pairs < others: // a third replica agrees with both, so the difference is too small to be sure of
		d.Lags = true
	case len(holding) == 1:
		d.Holder = slices.Collect(maps.Keys(holding))[0]
	case len(lacking) == 1:
		d.Node = slices.Collect(maps.Keys(lacking))[0]
	}
	d.Lags = d.Lags || (doubts.hasInterest && d.Node == "")
	return []replica.Difference{d}
}

// lacksMessagesOf reports whether the replica on node a has lacked messages of the replica on node b in all samples.
//
// Healthy replicas of a busy stream hardly ever have the same counts. But each stores and removes the same messages in the same
// order, so whatever one replica has stored or removed by the first sample, the other has also stored or removed by the last.
func lacksMessagesOf(a, b string, samples []replicaSet, doubts countDoubts) (lacks, isCertain bool) {
	oldest, newest := samples[0], samples[len(samples)-1]
	areCurrent := slices.Contains(doubts.current, a) && slices.Contains(doubts.current, b)
	if end := oldest[a].State.LastSeq; newest[a].State.LastSeq == end && end < oldest[b].State.LastSeq {
		return true, areCurrent
	}
	leastByA, mostByB := removed(oldest[a]), uint64(0)
	for _, s := range samples {
		leastByA = min(leastByA, removed(s[a]))
		mostByB = max(mostByB, removed(s[b]))
	}
	if leastByA <= mostByB || newest[b].State.LastSeq < oldest[a].State.LastSeq {
		return false, false
	}
	// A maximum age removes only the oldest messages, and a replica's timer for it can be a whole period late.
	hasOlder := newest[b].State.FirstSeq < oldest[a].State.FirstSeq
	mayHoldExpired := doubts.hasTTL || (hasOlder && newest[b].OldestAt.Before(doubts.expiredUntil))
	return true, areCurrent && !mayHoldExpired
}
