package replica

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// Report is a server's report about its own replicas at one moment, by stream name:
// the result of sys.Jsz.Replicas.
type Report = map[string]sys.ReplicaState

// ReportsPerNode is how many of each node's newest reports Compare uses.
const ReportsPerNode = 3

// Difference describes a stream whose replicas have different content.
type Difference struct {
	Stream string `json:"stream"`
	Node   string `json:"node"`           // the node that is missing something, if two others agree; else ""
	Found  string `json:"found"`          // a one-line description for people
	Lags   bool   `json:"lags,omitempty"` // a replica hasn't received the newest messages or removals, which doesn't imply damage
	// Holder is the only compared node that has the messages in question, or "". Compare doesn't set it.
	Holder string `json:"holder,omitempty"`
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
	lastSeq, messages, absent                 countRange // absent: the gaps between the first and last message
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
		s.absent.include(absent, isFirst)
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

// compareSummaries decides whether two replicas of a stream have the same content, judging by their counts over several
// reports. It returns relationUnknown if a harmless cause could explain a difference.
func compareSummaries(a, b replicaSummary) relation {
	switch {
	case a.reports == 0 && b.reports == 0: // neither node has the stream
		return relationSame
	case a.reports == 0 && b.reports == ReportsPerNode, b.reports == 0 && a.reports == ReportsPerNode: // only one has it
		return relationDifferent
	case a.reports < ReportsPerNode || b.reports < ReportsPerNode || !a.lastSeq.overlaps(b.lastSeq):
		return relationUnknown // the stream is being created or deleted, or one replica lags
	case a.ignoreCounts, a.messages.overlaps(b.messages) && a.absent.overlaps(b.absent): // the counts match, or aren't compared for this stream
		return relationSame
	case a.expiresInStepWith(b):
		return relationSame
	case a.isBehind, b.isBehind: // a replica that is behind may have missed a removal, or dropped messages that it will replay
		return relationUnknown
	case a.hasYetToExpire(b), b.hasYetToExpire(a):
		return relationUnknown
	}
	return relationDifferent
}

// expiresInStepWith reports whether both replicas keep dropping their oldest messages, have reached the same position,
// and have the same gaps. Their counts then differ only because their timers run at different moments.
func (s replicaSummary) expiresInStepWith(o replicaSummary) bool {
	bothDrop := s.firstSeq.low < s.firstSeq.high && o.firstSeq.low < o.firstSeq.high
	return bothDrop && s.expires && !s.isStateRoom && s.firstSeq.overlaps(o.firstSeq) && s.absent.overlaps(o.absent)
}

// hasYetToExpire reports whether s may differ from o only by expired messages, which o has removed and s has not yet.
func (s replicaSummary) hasYetToExpire(o replicaSummary) bool {
	if s.messages.high < o.messages.low { // s is the one that is missing something
		return false
	}
	// Expiry removes only the oldest messages, and so explains no gap that o alone has.
	return s.isOverdue && s.firstSeq.low < o.firstSeq.low && o.absent.low <= s.absent.high
}

// findDifference compares every pair of a stream's replicas, and reports whether any two differ. summaries[i] belongs
// to nodes[i]. The result blames a node only if the other replicas agree with each other and have more than it does.
func findDifference(nodes []string, summaries []replicaSummary) (difference Difference, found bool) {
	differs := make([]int, len(nodes))
	agrees := make([]int, len(nodes))
	for i := range nodes {
		for j := range nodes {
			switch {
			case i == j:
			case compareSummaries(summaries[i], summaries[j]) == relationDifferent:
				differs[i]++
				found = true
			case compareSummaries(summaries[i], summaries[j]) == relationSame:
				agrees[i]++
			}
		}
	}

	if !found {
		return difference, false
	}

	// Describe every replica, and look for the odd one out: one that differs from at least two others while those
	// agree, and that has less than they do. Comparing with the next replica is enough for that.
	for i, node := range nodes {
		if difference.Found != "" {
			difference.Found += ", "
		}
		difference.Found += node + " holds " + summaries[i].String()
		if agrees[i] == 0 && differs[i] > 1 && slices.Max(agrees) > 0 &&
			summaries[i].hasLessThan(summaries[(i+1)%len(summaries)]) {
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
	return s.messages.high < o.messages.low || s.absent.low > o.absent.high
}

func (s replicaSummary) String() string {
	if s.reports == 0 {
		return "no such stream"
	}
	return fmt.Sprintf("%d messages up to %d", s.messages.high, s.lastSeq.high)
}
