package appwatch

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// A stream's leader notices that a durable consumer is gone, and creates a notice. From then on, every node repeats the
// notice in its reports, so that it survives a rolling restart. All nodes expire it by the same rules.

const (
	// vanishTimeout is how long a consumer must be missing from all reports. A consumer that moves to another node goes
	// missing briefly.
	vanishTimeout = pollInterval + pollInterval/2
	noticeTTL     = 24 * time.Hour
	// maxNotices bounds the notices of one stream.
	maxNotices = 10
)

// vanishNotice records that a consumer disappeared while it had a backlog.
type vanishNotice struct {
	Stream string `json:"stream"`
	bus.AppVanishedConsumer
}

// absence tracks a consumer that had a backlog and is missing from the merged statistics.
type absence struct {
	last  *consumerRecord
	since time.Time
}

// mayFinishSoon reports whether the application may finish the consumer's backlog before the next poll. Many
// applications delete their consumer when they are done, which must not be reported as a vanished consumer.
func (r *consumerRecord) mayFinishSoon(c *serverConsumer, last *consumerRecord) bool {
	delivered := subOrZero(r.Deliveries, last.Deliveries)
	isAboutToTimeOut := c.Config.InactiveThreshold > 0 && !r.Connected && delivered == 0
	if isAboutToTimeOut || !r.StalledSince.IsZero() {
		return false
	}

	// Assume that it finishes if there is no earlier poll to tell its pace, or if twice its last pace would be enough.
	isPaceUnknown := last.MeasuredAt.IsZero()
	return isPaceUnknown || r.Pending <= 2*delivered
}

func (r *consumerRecord) wouldLeaveBacklog() bool {
	return r.Durable && r.backlog() > 0 && !r.MayFinishSoon && !r.LossesIntended
}

// updateAbsences updates h.absences, the consumers that had a backlog in an earlier round but are missing from stats.
func (h *history) updateAbsences(stats *mergedStats, now time.Time) {
	isPresent := func(key consumerKey, last *consumerRecord) bool {
		// A consumer that was recreated under the same name doesn't count.
		c := stats.consumersByKey[key]
		return c != nil && !c.CreatedAt.After(last.MeasuredAt)
	}

	// Forget absences that have ended, are too old, or can't be confirmed because the statistics are incomplete.
	for key, absent := range h.absences {
		if isPresent(key, absent.last) || now.Sub(absent.since) > maxHistoryGap ||
			!stats.isReadInFull(key.account, absent.last.Leader) {
			delete(h.absences, key)
		}
	}

	// Record the consumers that have just gone missing. h.consumers holds the records from earlier rounds.
	for key, last := range h.consumers {
		if !last.wouldLeaveBacklog() || isPresent(key, last) {
			continue
		}
		if _, isKnown := h.absences[key]; !isKnown && stats.isReadInFull(key.account, last.Leader) {
			h.absences[key] = absence{last, now}
		}
	}
}

// isReadInFull reports whether the account's statistics are complete enough to include any consumer that node leads.
func (m *mergedStats) isReadInFull(account bus.AppAccount, node string) bool {
	a := m.accounts[account]
	return a != nil && !a.isIncomplete && !slices.Contains(a.nodesWithoutPoll, node)
}

// listNotices returns the notices, for this node's next report, about the account's consumers that disappeared while
// they had a backlog. Notices aren't stored anywhere, and survive only by being repeated in every report. h is the
// merged result of all nodes' previous reports, from which the expired notices have already been dropped.
func (a *accountPoller) listNotices(account serverAccount, h *history, now time.Time) (notices []vanishNotice) {
	// Repeat the existing notices.
	for key, s := range h.streams {
		if key.account != a.account {
			continue
		}
		for _, v := range s.Vanished {
			notices = append(notices, vanishNotice{s.Name, v})
		}
	}

	// The merge ignores reports older than maxReportAge. If this node's last poll is that old, as after an outage, its
	// notices may be missing from h. So take them from that poll directly.
	if a.lastPoll != nil && now.Sub(a.lastPoll.At) >= maxReportAge {
		notices = append(notices, a.unexpiredNoticesMissingFrom(h, now)...)
	}

	// Find candidates for new notices: the consumers that no node has reported for at least vanishTimeout.
	absent := map[string]map[string]*consumerRecord{} // by stream and consumer name
	for key, gone := range h.absences {
		if key.account != a.account || now.Sub(gone.since) < vanishTimeout {
			continue
		}
		if absent[key.stream] == nil {
			absent[key.stream] = map[string]*consumerRecord{}
		}
		absent[key.stream][key.consumer] = gone.last
	}

	// The stream's leader has the last word. It adds a notice for each candidate that its own server doesn't have
	// either.
	for i := range account.Streams {
		if s := &account.Streams[i]; s.Group.Leader == a.node && len(absent[s.Name]) > 0 {
			notices = append(notices, noticesForReallyGone(s, absent[s.Name])...)
		}
	}
	return notices
}

// unexpiredNoticesMissingFrom returns the unexpired notices from this node's last poll whose streams are missing from h.
func (a *accountPoller) unexpiredNoticesMissingFrom(h *history, now time.Time) []vanishNotice {
	return slices.DeleteFunc(slices.Clone(a.lastPoll.Notices), func(n vanishNotice) bool {
		return h.streams[streamKey{a.account, n.Stream}] != nil || now.Sub(n.LastSeenAt) >= noticeTTL
	})
}

// noticesForReallyGone returns a notice for each consumer in absent that is really gone from s, a stream on the local
// server. absent holds the last records of consumers that no node reports any more, by name.
func noticesForReallyGone(s *serverStream, absent map[string]*consumerRecord) (notices []vanishNotice) {
	// Remove from absent the consumers that the local server still has: they are unreported only because their leader's
	// node is silent. One that was created after the last record is a different consumer with the same name.
	for i := range s.Consumers {
		if c := &s.Consumers[i]; absent[c.Name] != nil && !c.Created.After(absent[c.Name].MeasuredAt) {
			delete(absent, c.Name)
		}
	}

	for _, last := range absent {
		vanished := bus.AppVanishedConsumer{Name: last.Name, CreatedAt: last.CreatedAt, LastSeenAt: last.MeasuredAt, Backlog: last.backlog()}
		notices = append(notices, vanishNotice{s.Name, vanished})
	}
	return notices
}

func (m *mergedStats) addNotices(account bus.AppAccount, notices []vanishNotice) {
	for _, n := range notices {
		if s := m.streamsByKey[streamKey{account, n.Stream}]; s != nil {
			s.Vanished = append(s.Vanished, n.AppVanishedConsumer)
		}
	}
}

// keepCurrentNotices reduces s.Vanished, which holds all nodes' notices about deleted consumers, to the newest
// unexpired notice for each consumer. It keeps at most maxNotices.
func (m *mergedStats) keepCurrentNotices(s *streamRecord, now time.Time) {
	slices.SortFunc(s.Vanished, func(a, b bus.AppVanishedConsumer) int {
		return cmp.Or(b.LastSeenAt.Compare(a.LastSeenAt), cmp.Compare(a.Name, b.Name))
	})

	var current []bus.AppVanishedConsumer
	for _, vanished := range s.Vanished {
		isListed := slices.ContainsFunc(current, func(newer bus.AppVanishedConsumer) bool { return newer.Name == vanished.Name })

		// successor is the consumer that now has the same name, if any. Skipped means that it doesn't get the old
		// backlog.
		successor := m.consumersByKey[consumerKey{s.key(), vanished.Name}]
		vanished.Skipped = isBacklogSkipped(vanished, s, successor)
		if !isListed && len(current) < maxNotices && !isNoticeExpired(vanished, s, successor, now) {
			current = append(current, vanished)
		}
	}
	s.Vanished = current
}

// isNoticeExpired reports whether a consumer that disappeared from stream s no longer needs reporting. successor is the
// consumer that now has its name, or nil.
func isNoticeExpired(vanished bus.AppVanishedConsumer, s *streamRecord, successor *consumerRecord, now time.Time) bool {
	age := now.Sub(vanished.LastSeenAt)

	// LossesIntended, below, means that the stream's metadata declares such losses as expected.
	isStreamRecreated := s.CreatedAt.After(vanished.LastSeenAt)
	switch {
	case age >= noticeTTL || isStreamRecreated || s.LossesIntended:
		return true
	case successor == nil:
		return false
	}

	// A successor resolves the problem. If it skipped the backlog, that is reported for a while as a loss.
	return !vanished.Skipped || now.Sub(successor.CreatedAt) >= lossReportPeriod
}

// isBacklogSkipped reports whether successor, a consumer recreated under the same name, misses the vanished consumer's
// backlog. successor may be nil.
func isBacklogSkipped(vanished bus.AppVanishedConsumer, s *streamRecord, successor *consumerRecord) bool {
	if successor == nil || !successor.CreatedAt.After(vanished.LastSeenAt) {
		return false
	}
	isDropped := s.Retention == "interest" // an interest stream drops a deleted consumer's messages

	// The successor skips the backlog if it starts with less than half of it. The vanished consumer may have finished
	// the other half after the last poll.
	beginsLater := successor.InitialBacklog != nil && *successor.InitialBacklog*2 < vanished.Backlog
	return isDropped || beginsLater
}

// initialBacklogOf returns an upper bound on how many messages consumer c receives that were stored before it was
// created. This shows whether a recreated consumer skips its predecessor's backlog. It returns nil if the deliver
// policy skips nothing that matters. Once the record from the previous poll (last) has a value, that value is kept.
func initialBacklogOf(c *serverConsumer, last *consumerRecord) *uint64 {
	if last.InitialBacklog != nil {
		return last.InitialBacklog
	}

	switch c.Config.DeliverPolicy {
	case "new":
		return new(uint64(0))
	case "last":
		return new(uint64(1))
	case "by_start_sequence", "by_start_time":
		return new(c.Delivered.Deliveries + c.Pending)
	}
	return nil
}
