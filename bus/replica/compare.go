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

// ReportsPerNode is the number of reports per node that Compare uses, the newest ones.
const ReportsPerNode = 3

// Difference describes a stream whose replicas have different content.
type Difference struct {
	Stream string `json:"stream"`
	Node   string `json:"node"`           // the node that lacks something, if two others agree; else ""
	Found  string `json:"found"`          // one line for people
	Lags   bool   `json:"lags,omitempty"` // Node has not received the newest messages, which is no proof of damage
}

// Compare finds replicas that differ from the others. reports holds the reports of
// each node, oldest first. servers is the number of servers in the cluster: if there are
// more than replicas, a node that lacks a stream has lost nothing. Compare does no I/O.
//
// The reports of different servers have different times, and each server drops expired
// messages at its own time. So single counts of healthy replicas always differ. A
// damaged replica differs permanently: over several reports the ranges of its counts
// do not even touch those of the others. The counts of a bucket with barriers say
// nothing, because a server that was killed keeps old barriers for ever: see
// CompareRecords.
//
// The caller must pass reports of the same period, at least a second apart, and omit
// silent nodes. Compare ignores a node with fewer than ReportsPerNode reports. A replica lags
// if its newest report is behind the oldest ones of two others.
func Compare(reports map[string][]Report, servers int) []Difference {
	nodes, streams := []string{}, map[string]bool{}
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
			holders, seen = append(holders, node), append(seen, s)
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

// UserRecords is the name, in a Report for CompareRecords, of the users bucket without its barriers.
const UserRecords = "records"

// CompareRecords is Compare for the records in the users bucket. The reports need not be recent, so it finds no lag.
func CompareRecords(reports map[string][]Report) []Difference {
	out := slices.DeleteFunc(Compare(reports, 0), func(d Difference) bool { return d.Lags })
	for i := range out {
		out[i].Stream = stream.Name(stream.Users)
	}
	return out
}

// findLagging returns the index of a replica that is behind all others, of which there are at least two, or -1.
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

func (s *countRange) include(n uint64, first bool) {
	if first {
		s.low, s.high = n, n
	}
	s.low, s.high = min(s.low, n), max(s.high, n)
}

func (s countRange) overlaps(o countRange) bool { return s.low <= o.high && o.low <= s.high }

// replicaSummary summarizes a node's newest reports about one stream.
type replicaSummary struct {
	reports                   int        // number of reports that contain the stream
	ignoreCounts              bool       // only the existence of the stream counts
	lastSeq, messages, absent countRange // absent: sequences without a message between the first and the last message
}

func summarize(reports []Report, name string) (s replicaSummary) {
	for _, r := range reports[len(reports)-ReportsPerNode:] {
		state, ok := r[name]
		if !ok {
			continue
		}
		absent := uint64(0)
		// In a state room this number rises and falls with each write, so those of healthy replicas need not overlap.
		if held := state.LastSeq + 1 - state.FirstSeq; !state.IsStateRoom && state.Messages > 0 && held > state.Messages {
			absent = held - state.Messages
		}
		first := s.reports == 0
		s.lastSeq.include(state.LastSeq, first)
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
	}
	return relationDifferent
}

func findDifference(nodes []string, seen []replicaSummary) (d Difference, found bool) {
	differs, agrees := make([]int, len(nodes)), make([]int, len(nodes))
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

// hasLessThan reports whether a replica has less than another one that differs. A replica
// that has more may hold the last copy of a message.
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
