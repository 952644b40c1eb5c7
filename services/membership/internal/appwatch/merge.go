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

// nodeReport is the last report of a node, completed by the readings from its earlier reports that are still valid.
type nodeReport struct {
	report
	node      string
	isCurrent bool
}

// figures is the merged copy. It never changes once it is made.
type figures struct {
	accounts  map[bus.AppAccount]*accountFigures
	streams   []*bus.AppStreamInfo // the worst first, as are the consumers
	consumers []*consumerRecord
	missing   []string
	sites     []*site

	byKey        map[consumerKey]*consumerRecord // as their leaders have read them
	streamsByKey map[streamKey]*streamRecord
}

type accountFigures struct {
	limits, usage bus.AppAccountLimits
	measuredAt    time.Time // of the oldest current reading
	revision      uint64    // the sum of the times of the current readings
	isIncomplete  bool
	unreadOn      []string // current nodes whose reading has not arrived
}

// merge combines the reports of all nodes, which are sorted by name.
func merge(reports []nodeReport, now time.Time) *figures {
	f := &figures{accounts: map[bus.AppAccount]*accountFigures{}}
	var current, outdated []nodeReport
	for _, r := range reports {
		if r.isCurrent {
			current = append(current, r)
			f.addAccounts(r)
		} else {
			outdated = append(outdated, r)
			f.missing = append(f.missing, r.node)
		}
	}
	streams := f.mergeStreams(current, outdated)
	f.mergeConsumers(current, outdated, streams)
	f.streamsByKey = streams
	f.addUp(streams)
	f.addFaults(current, now)
	slices.SortFunc(f.streams, compareStreams)
	slices.SortFunc(f.consumers, compareConsumers)
	return f
}

func (f *figures) addAccounts(r nodeReport) {
	for name, reported := range r.Accounts {
		a := f.accounts[name]
		if a == nil {
			a = &accountFigures{limits: reported.Limits}
			f.accounts[name] = a
		}
		a.usage.Connections += reported.Connections
		read := reported.Reading
		if read == nil {
			a.unreadOn = append(a.unreadOn, r.node)
			continue
		}
		a.usage.Disk = max(a.usage.Disk, read.Disk)
		a.usage.Memory = max(a.usage.Memory, read.Memory)
		a.revision += uint64(read.At.UnixNano())
		a.isIncomplete = a.isIncomplete || read.IsIncomplete
		if a.measuredAt.IsZero() || read.At.Before(a.measuredAt) {
			a.measuredAt = read.At
		}
	}
}

// eachReading calls do with the readings of those accounts that a current node has.
func (f *figures) eachReading(reports []nodeReport, do func(node string, r *reading)) {
	for _, r := range reports {
		for name, reported := range r.Accounts {
			if reported.Reading != nil && f.accounts[name] != nil {
				do(r.node, reported.Reading)
			}
		}
	}
}

// mergeStreams takes each stream from its leader, or else from another replica. A stream that only outdated reports have is
// unavailable, unless a current node should have it too: then it was deleted.
func (f *figures) mergeStreams(current, outdated []nodeReport) map[streamKey]*streamRecord {
	streams := map[streamKey]*streamRecord{}
	ranks := map[streamKey]int{}
	f.eachReading(current, func(node string, r *reading) {
		for _, s := range r.Streams {
			key := streamKey{s.Account, s.Name}
			rank := replicaRank(s.Leader, node)
			isNewer := rank == ranks[key] && s.MeasuredAt.After(streams[key].MeasuredAt)
			if rank > ranks[key] || isNewer {
				streams[key], ranks[key] = &s, rank
			}
		}
	})
	isCurrent := func(node string) bool { return !slices.Contains(f.missing, node) }
	f.eachReading(outdated, func(_ string, r *reading) {
		for _, s := range r.Streams {
			if key := (streamKey{s.Account, s.Name}); streams[key] == nil && !slices.ContainsFunc(s.Nodes, isCurrent) {
				s.Condition = bus.AppUnavailable
				s.Leader = ""
				s.CurrentReplicas = 0
				streams[key] = &s
			}
		}
	})
	return streams
}

// replicaRank says how much node knows about a stream: most as its leader, and least if it knows no leader. The result is above 0.
func replicaRank(leader, node string) int {
	switch leader {
	case node:
		return 3
	case "":
		return 1
	}
	return 2
}

// mergeConsumers takes the newest record of each consumer. From an outdated report it takes only durable consumers: those that no
// other node can know, and those whose new leader may not have reported yet.
func (f *figures) mergeConsumers(current, outdated []nodeReport, streams map[streamKey]*streamRecord) {
	count := 0
	f.eachReading(current, func(_ string, r *reading) { count += len(r.Consumers) })
	f.byKey = make(map[consumerKey]*consumerRecord, count)
	f.eachReading(current, func(_ string, r *reading) {
		for _, c := range r.Consumers {
			if key := c.key(); streams[key.streamKey] != nil && c.supersedes(f.byKey[key]) {
				f.byKey[key] = c
			}
		}
	})
	f.eachReading(outdated, func(_ string, r *reading) {
		for _, c := range r.Consumers {
			key := c.key()
			switch s := streams[key.streamKey]; {
			case s == nil || !c.Durable || f.byKey[key] != nil:
			case c.IsSingle || s.Condition == bus.AppUnavailable:
				f.byKey[key] = c.asUnavailable()
			case s.MeasuredAt.Sub(c.MeasuredAt) < maxReportAge:
				f.byKey[key] = c
			}
		}
	})
}

// supersedes reports whether r is to be shown instead of other, which may be nil. A node that is cut off repeats the last record as
// unavailable, so of two records with the same time, the one with a leader wins.
func (r *consumerRecord) supersedes(other *consumerRecord) bool {
	if other == nil || r.MeasuredAt.After(other.MeasuredAt) {
		return true
	}
	return r.MeasuredAt.Equal(other.MeasuredAt) && other.Leader == ""
}

// addUp lists and counts the consumers of each stream, and the streams of each account.
func (f *figures) addUp(streams map[streamKey]*streamRecord) {
	f.consumers = make([]*consumerRecord, 0, len(f.byKey))
	for key, c := range f.byKey {
		s := streams[key.streamKey]
		if c.Pending > s.Messages { // they were read at different moments
			c = new(*c)
			c.Pending = s.Messages
		}
		if c.isAheadOf(s) {
			c = new(*c)
			c.Condition = appAhead
		}
		f.consumers = append(f.consumers, c)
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
		f.streams = append(f.streams, &s.AppStreamInfo)
		if a := f.accounts[key.account]; a != nil {
			a.usage.Streams++
			a.usage.Consumers = max(a.usage.Consumers, s.Consumers)
		}
	}
}

// addFaults completes the conditions of the streams with what needs the readings of all nodes.
func (f *figures) addFaults(current []nodeReport, now time.Time) {
	for _, r := range current {
		for account, reported := range r.Accounts {
			if reported.Reading != nil {
				f.addNotices(account, reported.Reading.Notices)
			}
		}
	}
	for _, s := range f.streamsByKey {
		f.keepCurrentNotices(s, now)
		s.Origins = s.listOrigins(f.streamsByKey)
		if s.Faults = s.listFaults(); len(s.Faults) > 0 {
			s.Condition = s.Faults[0]
		}
	}
}

// conditionOrder has the worst condition first.
var conditionOrder = []bus.AppCondition{
	bus.AppLosing, bus.AppFull, bus.AppUnavailable, appRestoring, bus.AppOverloaded, bus.AppDiverged, bus.AppSilent, bus.AppStalled,
	appAhead, bus.AppUnmatched, bus.AppConsumerVanished, bus.AppNearlyFull, bus.AppBehind, bus.AppRepeating, bus.AppOK, bus.AppPaused, bus.AppIdle,
}

func conditionRank(c bus.AppCondition) int { return slices.Index(conditionOrder, c) }

// worstCondition returns the worst of the conditions of a stream and of its consumers.
func worstCondition(s *bus.AppStreamInfo) bus.AppCondition {
	ofConsumers := bus.AppOK
	switch {
	case s.LosingConsumers > 0:
		ofConsumers = bus.AppLosing
	case s.StalledConsumers > 0:
		ofConsumers = bus.AppStalled
	case s.BehindConsumers > 0:
		ofConsumers = bus.AppBehind
	case s.RepeatingConsumers > 0:
		ofConsumers = bus.AppRepeating
	}
	if conditionRank(ofConsumers) < conditionRank(s.Condition) {
		return ofConsumers
	}
	return s.Condition
}

func compareStreams(a, b *bus.AppStreamInfo) int {
	return cmp.Or(cmp.Compare(conditionRank(worstCondition(a)), conditionRank(worstCondition(b))),
		cmp.Compare(a.Account, b.Account), cmp.Compare(a.Name, b.Name))
}

// compareConsumers stops at the first difference, because it sorts many thousands for each merge.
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
