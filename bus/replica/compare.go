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
	Node   string `json:"node"`           // the node that lacks something, if two others agree; else ""
	Found  string `json:"found"`          // one line for people
	Lags   bool   `json:"lags,omitempty"` // a replica has not received the newest messages or removals, which is no proof of damage
	// Holder is the only compared node that has the messages in question, or "". Compare does not set it.
	Holder string `json:"holder,omitempty"`
}

// Compare finds stream replicas that differ from the others, using the counts that the servers report. reports contains
// each node's reports, oldest first. servers is the cluster size: with more servers than replicas, a node may lack a
// stream without having lost it. Compare does no I/O.
//
// Single counts differ even between healthy replicas, because servers report and expire messages at different times. A
// damaged replica differs permanently: over several reports, the range of its counts does not overlap those of the others.
// The counts of the users bucket are ignored, because a killed server keeps old barrier (synchronization) messages forever:
// see CompareRecords. A replica may also hold more than the others while its retention has not run yet. The counts of a
// replica that is behind prove nothing.
//
// The caller must pass reports from the same period, at least a second apart, and omit unresponsive nodes. Compare ignores
// a node with fewer than ReportsPerNode reports. A replica lags if its newest report is behind the oldest reports of two
// others.
func Compare(reports map[string][]Report, servers int) []Difference {
	nodes := []string{}
	streams := map[string]bool{}
	for node, all := range reports {
		if len(all) < ReportsPerNode {
			continue
		}
		nodes = append(nodes, node)
		for _, r := range all[len(all)-ReportsPerNode:] {
			for name := range r {
				streams[name] = true
			}
		}
	}
	slices.Sort(nodes)
	out := []Difference{}
	for _, name := range slices.Sorted(maps.Keys(streams)) {
		var holders []string
		var seen []replicaSummary
		for _, node := range nodes {
			s := summarize(reports[node], name)
			if s.reports == 0 && servers > stream.Replicas {
				continue
			}
			s.ignoreCounts = name == stream.Name(stream.Users)
			holders = append(holders, node)
			seen = append(seen, s)
		}
		if d, found := findDifference(holders, seen); found {
			d.Stream = name
			out = append(out, d)
		} else if i := findLagging(seen); i >= 0 {
			other := (i + 1) % len(seen)
			found := fmt.Sprintf("%s holds %s, %s holds %s", holders[i], seen[i], holders[other], seen[other])
			out = append(out, Difference{Stream: name, Node: holders[i], Found: found, Lags: true})
		}
	}
	return out
}

// UserRecords is the pseudo stream name for the users bucket in a Report passed to CompareRecords. Its counts include only
// real records, not barrier (synchronization) messages.
const UserRecords = "records"

// CompareRecords is like Compare, but for the record counts of the users bucket. The reports need not be recent, so it
// does not report lagging replicas.
func CompareRecords(reports map[string][]Report) []Difference {
	out := slices.DeleteFunc(Compare(reports, 0), func(d Difference) bool { return d.Lags })
	for i := range out {
		out[i].Stream = stream.Name(stream.Users)
	}
	return out
}

// findLagging returns the index of the replica that is behind all the others, or -1 if there is none. It needs at least
// two other replicas to compare with.
func findLagging(seen []replicaSummary) int {
	return slices.IndexFunc(seen, func(s replicaSummary) bool {
		ahead := 0
		for _, o := range seen {
			if s.reports == ReportsPerNode && o.reports == ReportsPerNode && s.lastSeq.high < o.lastSeq.low {
				ahead++
			}
		}
		return ahead >= 2 && ahead == len(seen)-1
	})
}

// countRange is a range of counts, including both ends.
type countRange struct{ low, high uint64 }

func (r *countRange) include(n uint64, first bool) {
	if first {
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
	lastSeq, messages, absent                 countRange // absent: sequences without a message between the first and the last message
	firstSeq                                  countRange
	isStateRoom, expires, isOverdue, isBehind bool // in any report
}

func summarize(reports []Report, name string) (s replicaSummary) {
	for _, r := range reports[len(reports)-ReportsPerNode:] {
		state, ok := r[name]
		if !ok {
			continue
		}
		absent := uint64(0)
		// In a state room or a job room the number of absent messages rises and falls with each write, so even
		// healthy replicas can differ in it.
		if held := state.LastSeq + 1 - state.FirstSeq; !state.IsStateRoom && state.Messages > 0 && held > state.Messages {
			absent = held - state.Messages
		}
		first := s.reports == 0
		s.lastSeq.include(state.LastSeq, first)
		s.firstSeq.include(state.FirstSeq, first)
		s.isStateRoom = s.isStateRoom || state.IsStateRoom
		s.expires = s.expires || state.Expires
		s.isOverdue = s.isOverdue || state.IsOverdue
		s.isBehind = s.isBehind || state.IsBehind
		s.messages.include(state.Messages, first)
		s.absent.include(absent, first)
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

func compareSummaries(a, b replicaSummary) relation {
	switch {
	case a.reports == 0 && b.reports == 0:
		return relationSame
	case a.reports == 0 && b.reports == ReportsPerNode, b.reports == 0 && a.reports == ReportsPerNode:
		return relationDifferent
	case a.reports < ReportsPerNode || b.reports < ReportsPerNode || !a.lastSeq.overlaps(b.lastSeq):
		return relationUnknown // somebody creates or removes the stream, or one replica lags
	case a.ignoreCounts, a.messages.overlaps(b.messages) && a.absent.overlaps(b.absent):
		return relationSame
	case a.expiresInStepWith(b):
		return relationSame
	case a.isBehind, b.isBehind: // it may have missed a removal, or have dropped messages that it will replay
		return relationUnknown
	case a.hasYetToExpire(b), b.hasYetToExpire(a):
		return relationUnknown
	}
	return relationDifferent
}

// expiresInStepWith reports whether both replicas keep dropping their oldest messages, have reached the same place, and have the
// same gaps. Their counts then differ only by the moments at which their timers run.
func (s replicaSummary) expiresInStepWith(o replicaSummary) bool {
	bothDrop := s.firstSeq.low < s.firstSeq.high && o.firstSeq.low < o.firstSeq.high
	return bothDrop && s.expires && !s.isStateRoom && s.firstSeq.overlaps(o.firstSeq) && s.absent.overlaps(o.absent)
}

// hasYetToExpire reports whether s may differ from o only by expired messages, which o has removed and s has not yet.
func (s replicaSummary) hasYetToExpire(o replicaSummary) bool {
	if s.messages.high < o.messages.low { // s lacks something
		return false
	}
	// Expiry removes only the oldest messages, and so explains no gap that o alone has.
	return s.isOverdue && s.firstSeq.low < o.firstSeq.low && o.absent.low <= s.absent.high
}

func findDifference(nodes []string, seen []replicaSummary) (d Difference, found bool) {
	differs := make([]int, len(nodes))
	agrees := make([]int, len(nodes))
	for i := range nodes {
		for j := range nodes {
			switch {
			case i == j:
			case compareSummaries(seen[i], seen[j]) == relationDifferent:
				differs[i]++
				found = true
			case compareSummaries(seen[i], seen[j]) == relationSame:
				agrees[i]++
			}
		}
	}
	if !found {
		return d, false
	}
	for i, node := range nodes {
		if d.Found != "" {
			d.Found += ", "
		}
		d.Found += node + " holds " + seen[i].String()
		if agrees[i] == 0 && differs[i] > 1 && slices.Max(agrees) > 0 && seen[i].hasLessThan(seen[(i+1)%len(seen)]) {
			d.Node = node
		}
	}
	return d, true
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
