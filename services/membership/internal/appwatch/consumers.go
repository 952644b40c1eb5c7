package appwatch

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	// stallTime is how long a consumer may finish nothing, unless its ack wait allows more.
	stallTime = time.Minute
	// A backlog must have grown for growthTime, and by minGrowth messages. The growth has ended if it has reached no new peak for
	// growthPause.
	growthTime  = time.Minute
	growthPause = 35 * time.Second
	minGrowth   = 100
	// maxHistoryGap is the longest time between two readings that are still compared with each other. A longer gap is an outage,
	// in which no consumer could work.
	maxHistoryGap = 2*maxReadInterval + readInterval
)

// consumerRecord has the figures of a consumer, and what its next reading is compared with.
type consumerRecord struct {
	bus.AppConsumerInfo
	IsSingle bool   `json:"single,omitzero"` // it has one replica
	AckFloor uint64 `json:"ack_floor,omitzero"`

	Wait   wait   `json:"wait,omitzero"`
	Growth growth `json:"growth,omitzero"`
	Unread unread `json:"unread,omitzero"`
}

// wait is a time in which a consumer has had messages, and has finished none.
type wait struct {
	Since      time.Time `json:"since"`
	Deliveries uint64    `json:"deliveries"` // at its beginning
}

// growth is a time in which a consumer's backlog has kept reaching new peaks.
type growth struct {
	Since  time.Time `json:"since"`
	From   uint64    `json:"from"`
	Peak   uint64    `json:"peak"`
	PeakAt time.Time `json:"peak_at"`
}

func (r *consumerRecord) backlog() uint64 { return r.Pending + uint64(max(r.Unacked, 0)) }

// judgeConsumer returns the record for the leader's reading of a consumer of s. last is its previous record, from any node, or nil.
func judgeConsumer(account bus.AppAccount, s *serverStream, c *serverConsumer, last *consumerRecord, now time.Time) *consumerRecord {
	r := describeConsumer(account, s.Name, c, now)
	if last == nil || !last.CreatedAt.Equal(r.CreatedAt) {
		last = &consumerRecord{}
	}
	r.Lost, r.LostAt = last.Lost, last.LostAt
	if r.Durable {
		r.countLosses(s, c, last)
	}
	if r.Durable && !c.IsPaused && r.backlog() > 0 {
		if now.Sub(last.MeasuredAt) > maxHistoryGap {
			last = &consumerRecord{}
		}
		r.followWait(last)
		r.followGrowth(last)
	}
	if r.isStalled(c) {
		r.StalledSince = r.Wait.Since
	}
	r.Condition = r.condition(c.IsPaused)
	return r
}

func describeConsumer(account bus.AppAccount, stream string, c *serverConsumer, now time.Time) *consumerRecord {
	return &consumerRecord{
		AppConsumerInfo: bus.AppConsumerInfo{
			Account: account, Stream: stream, Name: c.Name, CreatedAt: c.Created, Leader: c.Group.Leader, MeasuredAt: now,
			Durable: c.isDurable(), Push: bool(c.Config.Push), Connected: c.IsBound || c.Pulls > 0,
			Pending: c.Pending, Unacked: c.Unacked, MaxUnacked: max(c.Config.MaxUnacked, 0), Redelivered: c.Redelivered,
			Deliveries: c.Delivered.Deliveries, LastDeliveryAt: c.Delivered.At, LastAckAt: c.AckFloor.At,
		},
		IsSingle: len(c.Group.Replicas) == 0, AckFloor: c.AckFloor.Deliveries,
	}
}

func (r *consumerRecord) followWait(last *consumerRecord) {
	r.Wait = last.Wait
	if r.Wait.Since.IsZero() || r.hasProgressedSince(last) {
		r.Wait = wait{r.MeasuredAt, r.Deliveries}
	}
}

// hasProgressedSince reports whether a program has finished a message, or has said that it still works on one. Deliveries alone
// are no progress: a program that fails on every message gets them too.
func (r *consumerRecord) hasProgressedSince(last *consumerRecord) bool {
	if r.AckFloor > last.AckFloor {
		return true
	}
	if r.Leader != last.Leader { // each server has its own times
		return false
	}
	// When a program reports "in progress", the server updates the time of the last delivery, but not the number of deliveries.
	isStillWorking := r.Deliveries == last.Deliveries && r.LastDeliveryAt.After(last.LastDeliveryAt)
	return isStillWorking || r.LastAckAt.After(last.LastAckAt)
}

func (r *consumerRecord) isStalled(c *serverConsumer) bool {
	if r.Wait.Since.IsZero() {
		return false
	}
	// If a program is connected and the server has nothing to deliver, the messages were put off, as by a NAK with a delay.
	isPutOff := r.Pending == 0 && r.Connected && r.Deliveries == r.Wait.Deliveries
	waited := r.MeasuredAt.Sub(r.Wait.Since)
	ackWait := slices.Max(append([]time.Duration{c.Config.AckWait}, c.Config.Backoff...))
	mayStillWork := r.Unacked > 0 && waited/2 < ackWait
	return waited >= stallTime && !isPutOff && !mayStillWork
}

func (r *consumerRecord) followGrowth(last *consumerRecord) {
	r.Growth = last.Growth
	g := &r.Growth
	if r.backlog() > g.Peak {
		g.Peak, g.PeakAt = r.backlog(), r.MeasuredAt
	}
	if g.Since.IsZero() || r.backlog() <= g.From || r.MeasuredAt.Sub(g.PeakAt) > growthPause {
		*g = growth{Since: r.MeasuredAt, From: r.backlog(), Peak: r.backlog(), PeakAt: r.MeasuredAt}
	}
}

func (r *consumerRecord) isBehind() bool {
	g := r.Growth
	return !g.Since.IsZero() && g.PeakAt.Sub(g.Since) >= growthTime && r.backlog() >= g.From+minGrowth
}

func (r *consumerRecord) condition(isPaused bool) bus.AppCondition {
	switch {
	case isPaused:
		return bus.AppPaused
	case r.MeasuredAt.Sub(r.LostAt) < lossMemory:
		return bus.AppLosing
	case !r.StalledSince.IsZero():
		return bus.AppStalled
	case r.isBehind():
		return bus.AppBehind
	case r.backlog() == 0:
		return bus.AppIdle
	}
	return bus.AppOK
}
