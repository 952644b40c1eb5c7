package appwatch

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// A stream's leader notices that a durable consumer is gone. From then on every node repeats the notice in its readings, so that it
// outlasts a restart of one node after the other. Each node ends it by the same rules.

const (
	// vanishTimeout is how long no node must have reported a consumer. One that moves to another node is missed for a moment.
	vanishTimeout = pollInterval + pollInterval/2
	noticeTTL     = 24 * time.Hour
	// maxNotices bounds the notices of one stream.
	maxNotices = 10
)

// notice says that a consumer has vanished with a backlog.
type notice struct {
	Stream string `json:"stream"`
	bus.AppVanishedConsumer
}

// absence is a consumer with a backlog that the merged figures no longer have.
type absence struct {
	last  *consumerRecord
	since time.Time
}

// mayFinishSoon reports whether the consumer's program may finish its backlog before the next reading. Many programs delete their
// consumer when they are done.
func (r *consumerRecord) mayFinishSoon(c *serverConsumer, last *consumerRecord) bool {
	delivered := subOrZero(r.Deliveries, last.Deliveries)
	isAboutToTimeOut := c.Config.InactiveThreshold > 0 && !r.Connected && delivered == 0
	if isAboutToTimeOut || !r.StalledSince.IsZero() {
		return false
	}
	isPaceUnknown := last.MeasuredAt.IsZero()
	return isPaceUnknown || r.Pending <= 2*delivered
}

func (r *consumerRecord) wouldLeaveBacklog() bool {
	return r.Durable && r.backlog() > 0 && !r.MayFinish && !r.LossesIntended
}

// followAbsences compares f with the consumers that h has from the round before.
func (h *history) followAbsences(f *mergedStats, now time.Time) {
	isPresent := func(key consumerKey, last *consumerRecord) bool {
		c := f.consumersByKey[key]
		return c != nil && !c.CreatedAt.After(last.MeasuredAt)
	}
	for key, a := range h.absences {
		if isPresent(key, a.last) || now.Sub(a.since) > maxHistoryGap || !f.isReadInFull(key.account, a.last.Leader) {
			delete(h.absences, key)
		}
	}
	for key, last := range h.consumers {
		if !last.wouldLeaveBacklog() || isPresent(key, last) {
			continue
		}
		if _, isKnown := h.absences[key]; !isKnown && f.isReadInFull(key.account, last.Leader) {
			h.absences[key] = absence{last, now}
		}
	}
}

// isReadInFull reports whether f would have a consumer of the account that node has led.
func (m *mergedStats) isReadInFull(account bus.AppAccount, node string) bool {
	a := m.accounts[account]
	return a != nil && !a.isIncomplete && !slices.Contains(a.nodesWithoutPoll, node)
}

// listNotices returns the account's notices that have not ended, and new ones for the streams that this node leads.
func (a *accountPoller) listNotices(held serverAccount, h *history, now time.Time) (notices []notice) {
	for key, s := range h.streams {
		if key.account != a.account {
			continue
		}
		for _, v := range s.Vanished {
			notices = append(notices, notice{s.Name, v})
		}
	}
	if a.lastPoll != nil && now.Sub(a.lastPoll.At) >= maxReportAge { // after an outage, the merged figures are empty
		notices = append(notices, a.listUnmergedNotices(h, now)...)
	}
	absent := map[string]map[string]*consumerRecord{} // by stream and name
	for key, gone := range h.absences {
		if key.account != a.account || now.Sub(gone.since) < vanishTimeout {
			continue
		}
		if absent[key.stream] == nil {
			absent[key.stream] = map[string]*consumerRecord{}
		}
		absent[key.stream][key.consumer] = gone.last
	}
	for i := range held.Streams {
		if s := &held.Streams[i]; s.Group.Leader == a.node && len(absent[s.Name]) > 0 {
			notices = append(notices, confirmAbsences(s, absent[s.Name])...)
		}
	}
	return notices
}

func (a *accountPoller) listUnmergedNotices(h *history, now time.Time) []notice {
	return slices.DeleteFunc(slices.Clone(a.lastPoll.Notices), func(n notice) bool {
		return h.streams[streamKey{a.account, n.Stream}] != nil || now.Sub(n.LastSeenAt) >= noticeTTL
	})
}

// confirmAbsences leaves out the consumers that this server still has: their leader's node does not report.
func confirmAbsences(s *serverStream, absent map[string]*consumerRecord) (notices []notice) {
	for i := range s.Consumers {
		if c := &s.Consumers[i]; absent[c.Name] != nil && !c.Created.After(absent[c.Name].MeasuredAt) {
			delete(absent, c.Name)
		}
	}
	for _, last := range absent {
		v := bus.AppVanishedConsumer{Name: last.Name, CreatedAt: last.CreatedAt, LastSeenAt: last.MeasuredAt, Backlog: last.backlog()}
		notices = append(notices, notice{s.Name, v})
	}
	return notices
}

func (m *mergedStats) addNotices(account bus.AppAccount, notices []notice) {
	for _, n := range notices {
		if s := m.streamsByKey[streamKey{account, n.Stream}]; s != nil {
			s.Vanished = append(s.Vanished, n.AppVanishedConsumer)
		}
	}
}

// keepCurrentNotices reduces the notices of all nodes about s to the newest of each consumer, unless it has ended.
func (m *mergedStats) keepCurrentNotices(s *streamRecord, now time.Time) {
	slices.SortFunc(s.Vanished, func(a, b bus.AppVanishedConsumer) int {
		return cmp.Or(b.LastSeenAt.Compare(a.LastSeenAt), cmp.Compare(a.Name, b.Name))
	})
	var current []bus.AppVanishedConsumer
	for _, v := range s.Vanished {
		isListed := slices.ContainsFunc(current, func(newer bus.AppVanishedConsumer) bool { return newer.Name == v.Name })
		successor := m.consumersByKey[consumerKey{s.key(), v.Name}]
		v.Skipped = isSkipped(v, s, successor)
		if !isListed && len(current) < maxNotices && !hasEnded(v, s, successor, now) {
			current = append(current, v)
		}
	}
	s.Vanished = current
}

// hasEnded reports whether a notice needs no more attention. successor is the consumer that has its name now, or nil.
func hasEnded(v bus.AppVanishedConsumer, s *streamRecord, successor *consumerRecord, now time.Time) bool {
	age := now.Sub(v.LastSeenAt)
	isOfEarlierStream := s.CreatedAt.After(v.LastSeenAt)
	switch {
	case age >= noticeTTL || isOfEarlierStream || s.LossesIntended:
		return true
	case successor == nil:
		return false
	}
	return !v.Skipped || now.Sub(successor.CreatedAt) >= lossReportPeriod
}

// isSkipped reports whether successor, which may be nil, does not get the backlog of v. The vanished consumer may have finished up
// to half of that after its last reading: see mayFinishSoon.
func isSkipped(v bus.AppVanishedConsumer, s *streamRecord, successor *consumerRecord) bool {
	if successor == nil || !successor.CreatedAt.After(v.LastSeenAt) {
		return false
	}
	isDropped := s.Retention == "interest"
	beginsLater := successor.InitialBacklog != nil && *successor.InitialBacklog*2 < v.Backlog
	return isDropped || beginsLater
}

// countInherited returns at most how many messages from before its creation a consumer gets, or nil if it gets all that matter.
func countInherited(c *serverConsumer, last *consumerRecord) *uint64 {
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
