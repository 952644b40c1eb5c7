package appwatch

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

type streamKey struct {
	account bus.AppAccount
	stream  string
}

type consumerKey struct {
	streamKey
	consumer string
}

func (r *consumerRecord) key() consumerKey {
	return consumerKey{streamKey{r.Account, r.Stream}, r.Name}
}

// nodeReport is a node's latest report, filled in with the polls from its earlier reports that are still valid.
type nodeReport struct {
	report
	node      string
	isCurrent bool // the node is responsive and the report is recent
}

// mergedStats is the cluster-wide view that combines all nodes' reports. It is immutable once built.
type mergedStats struct {
	accounts     map[bus.AppAccount]*accountStats
	streams      []*bus.AppStreamInfo // sorted worst first, as are consumers
	consumers    []*consumerRecord
	missingNodes []string // nodes without a current report
	sites        []*site

	consumersByKey map[consumerKey]*consumerRecord // as reported by their leaders
	streamsByKey   map[streamKey]*streamRecord
}

type accountStats struct {
	limits, usage    bus.AppAccountLimits
	measuredAt       time.Time // time of the oldest current poll
	revision         uint64    // sum of the times of the current polls
	isIncomplete     bool
	nodesWithoutPoll []string // current nodes whose poll of this account hasn't arrived
}

// merge combines the reports of all nodes into one cluster-wide view, with streams and consumers sorted worst first.
// reports must be sorted by node name.
func merge(reports []nodeReport, now time.Time) *mergedStats {
	stats := &mergedStats{accounts: map[bus.AppAccount]*accountStats{}}
	var current, outdated []nodeReport
	for _, r := range reports {
		if r.isCurrent {
			current = append(current, r)
			stats.addAccounts(r)
		} else {
			outdated = append(outdated, r)
			stats.missingNodes = append(stats.missingNodes, r.node)
		}
	}

	streams := stats.mergeStreams(current, outdated)
	stats.mergeConsumers(current, outdated, streams)
	stats.streamsByKey = streams
	stats.computeTotals(streams)
	stats.addStreamProblems(current, now)

	slices.SortFunc(stats.streams, compareStreams)
	slices.SortFunc(stats.consumers, compareConsumers)
	return stats
}

// addAccounts merges one node's account limits and usage into m.accounts.
func (m *mergedStats) addAccounts(report nodeReport) {
	for name, reported := range report.Accounts {
		account := m.accounts[name]
		if account == nil {
			account = &accountStats{limits: reported.Limits}
			m.accounts[name] = account
		}
		account.usage.Connections += reported.Connections

		poll := reported.Poll
		if poll == nil {
			account.nodesWithoutPoll = append(account.nodesWithoutPoll, report.node)
			continue
		}

		// Each server reports cluster-wide usage, so don't add these up.
		account.usage.Disk = max(account.usage.Disk, poll.Disk)
		account.usage.Memory = max(account.usage.Memory, poll.Memory)
		account.revision += uint64(poll.At.UnixNano()) // a checksum that changes with every new poll
		account.isIncomplete = account.isIncomplete || poll.IsIncomplete
		if account.measuredAt.IsZero() || poll.At.Before(account.measuredAt) {
			account.measuredAt = poll.At
		}
	}
}

// eachPoll calls visit for each account poll in reports. It skips accounts that no current node has.
func (m *mergedStats) eachPoll(reports []nodeReport, visit func(node string, r *accountPoll)) {
	for _, r := range reports {
		for name, reported := range r.Accounts {
			if reported.Poll != nil && m.accounts[name] != nil {
				visit(r.node, reported.Poll)
			}
		}
	}
}

// mergeStreams picks one record for each stream, out of those that the nodes report for their replicas. current holds
// the recent reports, and outdated the last reports of the nodes that have stopped reporting.
func (m *mergedStats) mergeStreams(current, outdated []nodeReport) map[streamKey]*streamRecord {
	streams := map[streamKey]*streamRecord{}
	ranks := map[streamKey]int{}

	// Prefer the leader's record (rank 3), then that of a replica that knows the leader (2), then any other (1). Among
	// equals, the newest wins.
	writeErrors := map[streamKey]string{}
	m.eachPoll(current, func(node string, r *accountPoll) {
		for _, s := range r.Streams {
			key := streamKey{s.Account, s.Name}
			rank := replicaRank(s.Leader, node)
			winsTie := rank == ranks[key] && s.MeasuredAt.After(streams[key].MeasuredAt) // with no record yet, ranks[key] is 0, so there is no tie
			if rank > ranks[key] || winsTie {
				streams[key], ranks[key] = &s, rank
			}
			if s.WriteError != "" {
				writeErrors[key] = s.WriteError
			}
		}
	})

	// The chosen record may be from a replica that works, but lacks a quorum because the others have stopped.
	for key, writeError := range writeErrors {
		if s := streams[key]; s.Condition == bus.AppUnavailable {
			s.WriteError = writeError
		}
	}

	// Now add the streams that only the silent nodes had, as unavailable. Leave out a stream that was also placed on a
	// node that still reports. That node would list it, so it must have been deleted.
	isStillReporting := func(node string) bool { return !slices.Contains(m.missingNodes, node) }
	m.eachPoll(outdated, func(_ string, r *accountPoll) {
		for _, s := range r.Streams {
			if key := (streamKey{s.Account, s.Name}); streams[key] == nil && !slices.ContainsFunc(s.Nodes, isStillReporting) {
				s.Condition = bus.AppUnavailable
				s.Leader = ""
				s.CurrentReplicas = 0
				streams[key] = &s
			}
		}
	})
	return streams
}

// replicaRank rates how reliable node's view of a stream is: 3 if it is the leader, 2 if it knows the leader, and 1 if
// it knows of no leader.
func replicaRank(leader, node string) int {
	switch leader {
	case node:
		return 3
	case "":
		return 1
	}
	return 2
}

// mergeConsumers fills m.consumersByKey with the newest record of each consumer of the given streams. current holds the
// recent reports, and outdated the last reports of the nodes that have stopped reporting.
func (m *mergedStats) mergeConsumers(current, outdated []nodeReport, streams map[streamKey]*streamRecord) {
	count := 0
	m.eachPoll(current, func(_ string, r *accountPoll) { count += len(r.Consumers) })
	m.consumersByKey = make(map[consumerKey]*consumerRecord, count)

	m.eachPoll(current, func(_ string, r *accountPoll) {
		for _, c := range r.Consumers {
			if key := c.key(); streams[key.streamKey] != nil && c.supersedes(m.consumersByKey[key]) {
				m.consumersByKey[key] = c
			}
		}
	})

	// Fall back on outdated reports for durable consumers that no current node has reported.
	m.eachPoll(outdated, func(_ string, r *accountPoll) {
		for _, c := range r.Consumers {
			key := c.key()
			switch s := streams[key.streamKey]; {
			case s == nil || !c.Durable || m.consumersByKey[key] != nil: // skip
			case c.IsSingleReplica || s.Condition == bus.AppUnavailable:
				m.consumersByKey[key] = c.asUnavailable() // no other node can take over
			case s.MeasuredAt.Sub(c.MeasuredAt) < maxReportAge:
				m.consumersByKey[key] = c // a new leader may not have reported yet
			}
		}
	})
}

// supersedes reports whether r should be shown instead of other, which may be nil. A partitioned node resends its last
// record marked as unavailable, so if two records have the same time, the one with a leader wins.
func (r *consumerRecord) supersedes(other *consumerRecord) bool {
	if other == nil || r.MeasuredAt.After(other.MeasuredAt) {
		return true
	}
	return r.MeasuredAt.Equal(other.MeasuredAt) && other.Leader == ""
}

// computeTotals fills in m.consumers and m.streams, and adds up the consumer counts of each stream and the usage of
// each account. It also corrects consumer records that disagree with their stream's.
func (m *mergedStats) computeTotals(streams map[streamKey]*streamRecord) {
	m.consumers = make([]*consumerRecord, 0, len(m.consumersByKey))
	for key, c := range m.consumersByKey {
		s := streams[key.streamKey]

		// Records are shared, so copy them before making a change.
		if c.Pending > s.Messages { // the two were polled at different times
			c = new(*c)
			c.Pending = s.Messages
		}
		if c.isAheadOf(s) {
			c = new(*c)
			c.Condition = appAhead
		}
		m.consumers = append(m.consumers, c)

		s.Consumers++
		if c.Durable {
			s.MaxPending = max(s.MaxPending, c.Pending)
		}
		if !c.StalledSince.IsZero() {
			s.StalledConsumers++
		}
		switch c.Condition {
		case bus.AppLosing:
			s.LosingConsumers++
		case bus.AppBehind:
			s.BehindConsumers++
		case bus.AppRepeating:
			s.RepeatingConsumers++
		}
	}

	for key, s := range streams {
		m.streams = append(m.streams, &s.AppStreamInfo)
		if a := m.accounts[key.account]; a != nil {
			a.usage.Streams++
			a.usage.Consumers = max(a.usage.Consumers, s.Consumers) // the account's consumer limit applies per stream
		}
	}
}

// addStreamProblems completes each stream's record with notices about consumers that have vanished, the status of the
// streams that it mirrors or sources (origins), and its overall condition. These depend on the reports of all nodes, so
// they are computed after merging.
func (m *mergedStats) addStreamProblems(current []nodeReport, now time.Time) {
	for _, r := range current {
		for account, reported := range r.Accounts {
			if reported.Poll != nil {
				m.addNotices(account, reported.Poll.Notices)
			}
		}
	}

	for _, s := range m.streamsByKey {
		m.keepCurrentNotices(s, now)
		s.Origins = s.listOrigins(m.streamsByKey)
		s.Faults = s.listProblems()
		if len(s.Faults) > 0 { // the worst comes first
			s.Condition = s.Faults[0]
		}
	}
}

// conditionOrder lists the conditions from worst to best.
var conditionOrder = []bus.AppCondition{
	bus.AppLosing, bus.AppFull, bus.AppUnavailable, appRestoring, bus.AppOverloaded, bus.AppDiverged, bus.AppSilent, bus.AppStalled,
	appAhead, bus.AppUnmatched, bus.AppConsumerVanished, bus.AppNearlyFull, bus.AppBehind, bus.AppRepeating,
	bus.AppOK, bus.AppPaused, bus.AppIdle,
}

func conditionRank(c bus.AppCondition) int { return slices.Index(conditionOrder, c) }

// worstCondition returns the worst of the conditions of a stream and of its consumers.
func worstCondition(s *bus.AppStreamInfo) bus.AppCondition {
	consumerCondition := bus.AppOK
	switch {
	case s.LosingConsumers > 0:
		consumerCondition = bus.AppLosing
	case s.StalledConsumers > 0:
		consumerCondition = bus.AppStalled
	case s.BehindConsumers > 0:
		consumerCondition = bus.AppBehind
	case s.RepeatingConsumers > 0:
		consumerCondition = bus.AppRepeating
	}

	if conditionRank(consumerCondition) < conditionRank(s.Condition) { // a lower rank is worse
		return consumerCondition
	}
	return s.Condition
}

func compareStreams(a, b *bus.AppStreamInfo) int {
	return cmp.Or(cmp.Compare(conditionRank(worstCondition(a)), conditionRank(worstCondition(b))),
		cmp.Compare(a.Account, b.Account), cmp.Compare(a.Name, b.Name))
}

// compareConsumers orders consumers by worst condition, then largest backlog, then name. Unlike cmp.Or, it stops at the
// first difference, which matters because each merge sorts many thousands.
func compareConsumers(a, b *consumerRecord) int {
	switch {
	case a.Condition != b.Condition:
		return cmp.Compare(conditionRank(a.Condition), conditionRank(b.Condition))
	case a.backlog() != b.backlog():
		return cmp.Compare(b.backlog(), a.backlog())
	}
	return compareNames(a, b)
}

func compareNames(a, b *consumerRecord) int {
	switch {
	case a.Account != b.Account:
		return cmp.Compare(a.Account, b.Account)
	case a.Stream != b.Stream:
		return strings.Compare(a.Stream, b.Stream)
	}
	return strings.Compare(a.Name, b.Name)
}
