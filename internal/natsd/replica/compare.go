package replica

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// Report is a server's report about its own replicas at one moment, by stream name:
// the result of sys.Jsz.Replicas.
type Report = map[string]sys.ReplicaState

// ReportsPerNode is how many of each node's newest reports Compare uses.
const ReportsPerNode = 3

// Difference describes a stream whose replicas have different content.
type Difference struct {
	Stream string `json:"stream"`
	Node   string `json:"node" doc:"The node with the corrupt replica. If this is empty, the command can't tell which replica is wrong, so don't erase any node's data."`
	Found  string `json:"found" doc:"A description of the mismatch."`
	Lags   bool   `json:"lags,omitempty" doc:"True if the replica just hasn't caught up yet, or if expiry or interest retention could explain the difference. A deep check then exits with code 1 instead of 2."`
	// Holder is the only compared node that has the messages in question, or "". Compare doesn't set it.
	Holder string `json:"holder,omitempty" doc:"The node that has the affected messages, if only one does."`
}

// Compare finds stream replicas that differ from the others, using the counts that the servers report. reports contains
// each node's reports, oldest first. servers is the cluster size: with more servers than replicas, a node may lack a
// stream without having lost it. Compare does no I/O.
//
// Single counts differ even between healthy replicas, because servers report and expire messages at different times. A
// damaged replica differs permanently: over several reports, the range of its counts does not overlap those of the
// others. A replica lags if its newest report is behind the oldest reports of two others.
//
// Some differences prove nothing: those of a replica that is behind, and extra messages that a replica's retention has
// yet to remove. The counts of the users bucket are ignored too, because a killed server keeps old barrier
// (synchronization) messages forever: see CompareRecords.
//
// The caller must pass reports from the same period, at least a second apart, and omit unresponsive nodes. Compare
// ignores a node with fewer than ReportsPerNode reports.
func Compare(reports map[string][]Report, servers int) []Difference {
	// Collect the nodes that have enough reports, and every stream that they mention.
	nodes := []string{}
	streams := map[string]bool{}
	for node, nodeReports := range reports {
		if len(nodeReports) < ReportsPerNode {
			continue
		}
		nodes = append(nodes, node)
		for _, r := range nodeReports[len(nodeReports)-ReportsPerNode:] {
			for name := range r {
				streams[name] = true
			}
		}
	}
	slices.Sort(nodes)

	differences := []Difference{}
	for _, name := range slices.Sorted(maps.Keys(streams)) {
		var holders []string
		var summaries []replicaSummary
		for _, node := range nodes {
			summary := summarize(reports[node], name)
			if summary.reports == 0 && servers > stream.Replicas { // in a larger cluster, not every node has a replica
				continue
			}
			summary.ignoreCounts = name == stream.Name(stream.Users)
			holders = append(holders, node)
			summaries = append(summaries, summary)
		}

		if d, found := findDifference(holders, summaries); found {
			d.Stream = name
			differences = append(differences, d)
		} else if i := findLagging(summaries); i >= 0 {
			other := (i + 1) % len(summaries) // any other replica, for the description
			description := fmt.Sprintf("%s holds %s, %s holds %s", holders[i], summaries[i], holders[other], summaries[other])
			differences = append(differences, Difference{Stream: name, Node: holders[i], Found: description, Lags: true})
		}
	}
	return differences
}

// UserRecords is the pseudo stream name for the users bucket in a Report passed to CompareRecords. Its counts include only
// real records, not barrier (synchronization) messages.
const UserRecords = "records"

// CompareRecords is like Compare, but for the record counts of the users bucket. The reports need not be recent, so it
// does not report lagging replicas.
func CompareRecords(reports map[string][]Report) []Difference {
	differences := slices.DeleteFunc(Compare(reports, 0 /* servers */), func(d Difference) bool { return d.Lags })
	for i := range differences {
		differences[i].Stream = stream.Name(stream.Users)
	}
	return differences
}

// findLagging returns the index of the replica that is behind all the others, or -1 if there is none. It needs at least
// two other replicas to compare with.
func findLagging(summaries []replicaSummary) int {
	return slices.IndexFunc(summaries, func(s replicaSummary) bool {
		ahead := 0
		for _, other := range summaries {
			// Both need a full set of reports, and s must never have reached the position at which other began.
			if s.reports == ReportsPerNode && other.reports == ReportsPerNode && s.lastSeq.high < other.lastSeq.low {
				ahead++
			}
		}
		return ahead >= 2 && ahead == len(summaries)-1
	})
}

// countRange is a range of counts, including both ends.
type countRange struct{ low, high uint64 }

// include widens the range to contain n. If isFirst is set, the range is reset to just n.
func (r *countRange) include(n uint64, isFirst bool) {
	if isFirst {
		r.low = n
		r.high = n
	}
	r.low = min(r.low, n)
	r.high = max(r.high, n)
}

func (r countRange) overlaps(o countRange) bool { return r.low <= o.high && o.low <= r.high }

// replicaSummary summarizes a node's newest reports about one stream.
type replicaSummary struct {
	reports                                   int        // number of reports that contain the stream
	ignoreCounts                              bool       // only the existence of the stream counts
	lastSeq, messages, gaps                   countRange // gaps: those between the first and last message
	firstSeq                                  countRange
	isStateRoom, expires, isOverdue, isBehind bool // true if so in any report
}

// summarize returns the lowest and highest values of the named stream's counts over one node's newest ReportsPerNode
// reports, along with the flags that any of those reports sets.
func summarize(reports []Report, name string) (s replicaSummary) {
	for _, r := range reports[len(reports)-ReportsPerNode:] {
		state, ok := r[name]
		if !ok {
			continue
		}

		absent := uint64(0) // the number of sequences without a message, between the first and the last

		// Count the gaps, except in rooms that remove messages from the middle of the stream. There the number rises
		// and falls with each write, so even healthy replicas can differ in it.
		if seqSpan := state.LastSeq + 1 - state.FirstSeq; !state.IsStateRoom && state.Messages > 0 && seqSpan > state.Messages {
			absent = seqSpan - state.Messages
		}

		isFirst := s.reports == 0
		s.lastSeq.include(state.LastSeq, isFirst)
		s.firstSeq.include(state.FirstSeq, isFirst)
		s.isStateRoom = s.isStateRoom || state.IsStateRoom
		s.expires = s.expires || state.Expires
		s.isOverdue = s.isOverdue || state.IsOverdue
		s.isBehind = s.isBehind || state.IsBehind
		s.messages.include(state.Messages, isFirst)
		s.gaps.include(absent, isFirst)
		s.reports++
	}
	return s
}

// relation is the result of comparing two summaries.
type relation int

const (
	relationUnknown relation = iota
	relationSame
	relationDifferent
)

// compareSummaries decides whether two replicas of a stream have the same content. It returns relationUnknown if a
// temporary cause could explain a difference.
//
// Nodes report their counts at different moments, so each summary covers a node's last ReportsPerNode reports. Each
// count is a range, from its lowest to its highest value. Two counts match if their ranges overlap, as 100-105 and
// 103-108 do. The field reports says in how many of those reports the stream appeared.
func compareSummaries(a, b replicaSummary) relation {
	switch {
	case a.reports == 0 && b.reports == 0: // neither node has the stream
		return relationSame
	// One node has the stream in every report, and the other in none.
	case a.reports == 0 && b.reports == ReportsPerNode, b.reports == 0 && a.reports == ReportsPerNode:
		return relationDifferent
	// The stream is just being created or deleted, or one replica hasn't reached the other's last sequence.
	case a.reports < ReportsPerNode || b.reports < ReportsPerNode || !a.lastSeq.overlaps(b.lastSeq):
		return relationUnknown
	// Only the stream's existence matters, or both the messages and the gaps between them match in number.
	case a.ignoreCounts, a.messages.overlaps(b.messages) && a.gaps.overlaps(b.gaps):
		return relationSame
	// Both replicas are steadily dropping expired messages, and have the same first sequence and gaps. Only their
	// timers differ.
	case a.differsOnlyInExpiryTiming(b):
		return relationSame
	// A replica that is behind may have missed a removal, or dropped messages that it will replay.
	case a.isBehind, b.isBehind:
		return relationUnknown
	// One replica still has old messages that are overdue to expire. That could explain the difference, or hide a real
	// one.
	case a.mayOnlyHoldOverdueMessages(b), b.mayOnlyHoldOverdueMessages(a):
		return relationUnknown
	}
	return relationDifferent
}

// differsOnlyInExpiryTiming reports whether both replicas keep dropping their oldest messages, have reached the same
// position, and have the same gaps. Their counts then differ only because their timers run at different moments.
func (s replicaSummary) differsOnlyInExpiryTiming(o replicaSummary) bool {
	bothDrop := s.firstSeq.low < s.firstSeq.high && o.firstSeq.low < o.firstSeq.high
	return bothDrop && s.expires && !s.isStateRoom && s.firstSeq.overlaps(o.firstSeq) && s.gaps.overlaps(o.gaps)
}

// mayOnlyHoldOverdueMessages reports whether s may differ from o only by expired messages, which o has removed and s
// has not yet.
func (s replicaSummary) mayOnlyHoldOverdueMessages(o replicaSummary) bool {
	if s.messages.high < o.messages.low { // s is the one that is missing something
		return false
	}
	// Expiry removes only the oldest messages, and so explains no gap that o alone has.
	return s.isOverdue && s.firstSeq.low < o.firstSeq.low && o.gaps.low <= s.gaps.high
}

// findDifference compares the replicas of a stream, and reports whether any two differ. summaries[i] describes the
// replica on nodes[i].
//
// difference.Found then describes all replicas in words. difference.Node names the faulty node, but only if that is
// beyond doubt. With 100, 100 and 90 messages, it is the third. With 90, 90 and 100, nobody is blamed, because the
// third may have the last copy of some messages.
func findDifference(nodes []string, summaries []replicaSummary) (difference Difference, anyDiffer bool) {
	// For each replica, count how many others it differs from and agrees with. An inconclusive comparison counts as
	// neither.
	differsFrom := make([]int, len(nodes))
	agreesWith := make([]int, len(nodes))
	for i := range nodes {
		for j := range nodes {
			switch {
			case i == j:
			case compareSummaries(summaries[i], summaries[j]) == relationDifferent:
				differsFrom[i]++
				anyDiffer = true
			case compareSummaries(summaries[i], summaries[j]) == relationSame:
				agreesWith[i]++
			}
		}
	}

	if !anyDiffer {
		return difference, false
	}

	// Build the description, and look for the faulty node.
	for i, node := range nodes {
		if difference.Found != "" {
			difference.Found += ", "
		}
		difference.Found += node + " holds " + summaries[i].String()

		if agreesWith[i] == 0 && differsFrom[i] > 1 && // this replica differs from both others
			slices.Max(agreesWith) > 0 && // those two agree with each other
			summaries[i].hasLessThan(summaries[(i+1)%len(summaries)]) { // and it has less, so either of them will do for comparison
			difference.Node = node
		}
	}
	return difference, true
}

// hasLessThan reports whether replica s has fewer messages or more gaps than o, from which it is known to differ. The
// direction matters, because the replica with more may have the last copy of a message.
func (s replicaSummary) hasLessThan(o replicaSummary) bool {
	if s.reports == 0 || o.reports == 0 {
		return s.reports == 0
	}

	// If only s has kept an old message, the deleted messages after it count as gaps. So ignore the gaps of a replica that
	// has more messages.
	hasMoreMessages := s.messages.low > o.messages.high
	return s.messages.high < o.messages.low || (s.gaps.low > o.gaps.high && !hasMoreMessages)
}

func (s replicaSummary) String() string {
	if s.reports == 0 {
		return "no such stream"
	}
	return fmt.Sprintf("%d messages up to %d", s.messages.high, s.lastSeq.high)
}
