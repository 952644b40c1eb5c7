package appwatch

import (
	"time"

	"unibus.internal/bus"
)

const (
	// minPatience is how long a stall, a silence or a growth must last, unless a setting allows more.
	minPatience = time.Minute
	// maxHistoryGap is the longest time between two readings that are still compared with each other. A longer gap is an outage,
	// in which no consumer could work.
	maxHistoryGap = 2*maxReadInterval + readInterval
)

// consumerRecord has the figures of a consumer, and what its next reading is compared with. Nodes of other releases read and write
// it too, so any part may be absent. What its pointers lead to never changes.
type consumerRecord struct {
	bus.AppConsumerInfo
	IsSingle bool   `json:"single,omitzero"` // it has one replica
	AckFloor uint64 `json:"ack_floor,omitzero"`
	Position uint64 `json:"position,omitzero"` // in the stream, of its newest delivery

	Tally     *bus.AppRepeats `json:"tally,omitempty"`     // repeats that are no fault so far
	Inherited *uint64         `json:"inherited,omitempty"` // see countInherited

	AheadSince time.Time `json:"ahead_since,omitzero"` // see followAhead

	Wait      wait       `json:"wait,omitzero"`
	Retries   *retries   `json:"retries,omitempty"`
	Growth    *growth    `json:"growth,omitempty"`
	Unread    *unread    `json:"unread,omitempty"`
	Oldest    *oldest    `json:"oldest,omitempty"`
	Abandoned *abandoned `json:"abandoned,omitempty"`
	Cleared   uint64     `json:"cleared,omitzero"`    // it needs no job of its work queue up to this sequence number
	MayFinish bool       `json:"may_finish,omitzero"` // its program may have finished its backlog by the next reading

	// nextSeq is the next message to deliver, if the consumer gets each sequence number, and else 0. Every idle consumer has one, so
	// it is not worth sending: a new leader does without it once.
	nextSeq uint64
}

func (r *consumerRecord) backlog() uint64 { return r.Pending + unsigned(r.Unacked) }

func unsigned(count int) uint64 { return uint64(max(count, 0)) }

// excess returns by how much a is larger than b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }

// judgeConsumer returns the record for the leader's reading of a consumer of s. last is its previous record, from any node, or nil.
func judgeConsumer(account bus.AppAccount, s *serverStream, c *serverConsumer, last *consumerRecord, now time.Time) *consumerRecord {
	r := describeConsumer(account, s, c, now)
	if last == nil || !last.CreatedAt.Equal(r.CreatedAt) {
		last = &consumerRecord{}
	}
	r.Cleared = clearedSeq(s, c)
	if r.Durable {
		r.countLosses(s, c, last)
		r.Inherited = countInherited(c, last)
	}
	if r.Durable && !r.Paused && r.backlog() > 0 {
		if now.Sub(last.MeasuredAt) > maxHistoryGap {
			last = &consumerRecord{}
		}
		r.followStall(c, last)
		r.Growth = last.Growth.with(r.Pending, now)
		r.MayFinish = r.mayFinishSoon(c, last)
	}
	if r.Durable {
		r.followRepeats(c, last)
		r.followAhead(s, last)
	}
	r.Condition = r.condition()
	return r
}

func describeConsumer(account bus.AppAccount, s *serverStream, c *serverConsumer, now time.Time) *consumerRecord {
	return &consumerRecord{
		AppConsumerInfo: bus.AppConsumerInfo{
			Account: account, Stream: s.Name, Name: c.Name, CreatedAt: c.Created, Leader: c.Group.Leader, MeasuredAt: now,
			Durable: c.isDurable(), Push: bool(c.Config.Push), Connected: c.IsBound || c.Pulls > 0, Paused: c.IsPaused,
			Pending: c.Pending, Unacked: c.Unacked, MaxUnacked: max(c.Config.MaxUnacked, 0), Redelivered: c.Redelivered,
			Deliveries: c.Delivered.Deliveries, LastDeliveryAt: c.Delivered.At, LastAckAt: c.AckFloor.At,
			AppIntent: c.Config.Metadata.inheriting(s.Config.Metadata).intent(),
		},
		IsSingle: len(c.Group.Replicas) == 0, AckFloor: c.AckFloor.Deliveries, Position: c.Delivered.StreamSeq,
	}
}

func (r *consumerRecord) condition() bus.AppCondition {
	switch {
	case isLosing(r.AppIntent, r.LostAt, r.MeasuredAt):
		return bus.AppLosing
	case r.Paused:
		return bus.AppPaused
	case !r.StalledSince.IsZero():
		return bus.AppStalled
	case r.Growth.isBehind(r.Pending, r.MeasuredAt, patienceOf(r.AppIntent)):
		return bus.AppBehind
	case r.Repeats != nil:
		return bus.AppRepeating
	case r.backlog() == 0:
		return bus.AppIdle
	}
	return bus.AppOK
}
