package appwatch

import (
	"time"

	"unibus.internal/bus"
)

const (
	// minGracePeriod is how long a stall, a silent origin or a growing backlog must last before it is reported.
	// Settings can extend it.
	minGracePeriod = time.Minute
	// maxHistoryGap is the longest time between two polls that are still compared with each other. A longer gap counts
	// as an outage, during which no consumer could make progress.
	maxHistoryGap = 2*maxPollInterval + pollInterval
)

// consumerRecord holds a consumer's statistics, and the history needed to evaluate the next poll. Nodes of other
// releases exchange it too, so any field may be absent. The values that its pointers refer to are immutable.
type consumerRecord struct {
	bus.AppConsumerInfo
	IsSingleReplica bool   `json:"single,omitzero"`
	AckFloor        uint64 `json:"ack_floor,omitzero"` // as a consumer sequence, comparable with Deliveries
	Position        uint64 `json:"position,omitzero"`  // stream sequence of the newest delivery

	OngoingTally   *bus.AppRepeats `json:"tally,omitempty"`     // redeliveries that don't amount to a problem yet
	InitialBacklog *uint64         `json:"inherited,omitempty"` // see initialBacklogOf

	AheadSince time.Time `json:"ahead_since,omitzero"` // see updateAheadSince

	Wait            inactivity       `json:"wait,omitzero"`
	Retries         *retryPeriod     `json:"retries,omitempty"`
	Growth          *backlogGrowth   `json:"growth,omitempty"`
	PendingSnapshot *pendingSnapshot `json:"unread,omitempty"`
	Oldest          *oldestUnacked   `json:"oldest,omitempty"`
	KnownGiveUps    *knownGiveUps    `json:"abandoned,omitempty"`
	ClearedSeq      uint64           `json:"cleared,omitzero"`    // the consumer needs no work queue message up to this sequence
	MayFinishSoon   bool             `json:"may_finish,omitzero"` // the application may finish the backlog before the next poll

	// nextSeq is the stream sequence of the next message to deliver, or 0 unless the consumer receives every sequence.
	// It isn't sent to other nodes, because even idle consumers have one. A new leader does without it for one poll.
	nextSeq uint64
}

func (r *consumerRecord) backlog() uint64 { return r.Pending + clampToUint(r.Unacked) }

func clampToUint(count int) uint64 { return uint64(max(count, 0)) }

// subOrZero returns a-b, or 0 if b is larger.
func subOrZero(a, b uint64) uint64 { return a - min(a, b) }

// evaluateConsumer turns one poll of consumer c of stream s into a record, and detects the consumer's problems by
// comparing it with previous, the record from the poll before. c must come from the consumer's leader. previous may
// come from any node, or be nil.
//
// Only durable consumers are checked for problems over time.
func evaluateConsumer(account bus.AppAccount, s *serverStream, c *serverConsumer, previous *consumerRecord, now time.Time) *consumerRecord {
	record := newConsumerRecord(account, s, c, now)
	if previous == nil || !previous.CreatedAt.Equal(record.CreatedAt) {
		previous = &consumerRecord{} // a new or recreated consumer has no history
	}

	// In a work queue, note up to which sequence this consumer needs no more messages. That later reveals jobs that no
	// consumer takes.
	record.ClearedSeq = clearedSeq(s, c)

	// Count the messages that the consumer has lost. Also note how many earlier messages it started with, which shows
	// whether a recreated consumer has skipped its predecessor's backlog.
	if record.Durable {
		record.countLosses(s, c, previous)
		record.InitialBacklog = initialBacklogOf(c, previous)
	}

	// If there is work to do, check whether the consumer is stuck or falling behind.
	if record.Durable && !record.Paused && record.backlog() > 0 {
		if now.Sub(previous.MeasuredAt) > maxHistoryGap {
			// The previous poll is too old, as after an outage. That didn't matter for losses, but this check and all
			// those below must start afresh.
			previous = &consumerRecord{}
		}
		record.updateStall(c, previous)
		record.Growth = previous.Growth.afterPoll(record.Pending, now)
		record.MayFinishSoon = record.mayFinishSoon(c, previous) // if so, it's no surprise if the application then deletes the consumer
	}

	// Check for messages that are processed many times, and for a position beyond the end of the stream.
	if record.Durable {
		record.updateRepeats(c, previous)
		record.updateAheadSince(s, previous)
	}

	record.Condition = record.condition()
	return record
}

// newConsumerRecord converts the server's data about consumer c of stream s into a record without history.
func newConsumerRecord(account bus.AppAccount, s *serverStream, c *serverConsumer, now time.Time) *consumerRecord {
	return &consumerRecord{
		Account: account, Stream: s.Name, Name: c.Name, CreatedAt: c.Created, Leader: c.Group.Leader, MeasuredAt: now,
		Durable: c.isDurable(), Push: bool(c.Config.Push), Connected: c.IsBound || c.WaitingPulls > 0, Paused: c.IsPaused,
		Pending: c.Pending, Unacked: c.Unacked, MaxUnacked: max(c.Config.MaxUnacked, 0), Redelivered: c.Redelivered,
		Deliveries: c.Delivered.Deliveries, LastDeliveryAt: c.Delivered.At, LastAckAt: c.AckFloor.At,
		AppIntent:       c.Config.Metadata.withDefaults(s.Config.Metadata).intent(),
		IsSingleReplica: len(c.Group.Replicas) == 0, AckFloor: c.AckFloor.Deliveries, Position: c.Delivered.StreamSeq,
	}
}

// condition returns the consumer's status. If several apply, the first case below wins.
func (r *consumerRecord) condition() bus.AppCondition {
	switch {
	case isRecentLoss(r.AppIntent, r.LostAt, r.MeasuredAt):
		return bus.AppLosing
	case r.Paused:
		return bus.AppPaused
	case !r.StalledSince.IsZero():
		return bus.AppStalled
	case r.Growth.isBehind(r.Pending, r.MeasuredAt, declaredGracePeriod(r.AppIntent)):
		return bus.AppBehind
	case r.Repeats != nil:
		return bus.AppRepeating
	case r.backlog() == 0:
		return bus.AppIdle
	}
	return bus.AppOK
}
