package recorder

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/files"
	"unibus.internal/bus/stream"
)

// This file keeps one sender from using up the space of a room for everybody, because
// a full stream drops its oldest messages, even young ones.

const (
	// measureEvery is the time for which a measurement of a room is valid. If the room
	// is more than half full, it is valid only for measureFull. Before a message of
	// more than 1/64 of the limit (largeMessage) the room is always measured.
	measureEvery, measureFull, largeMessage = 250 * time.Millisecond, 20 * time.Millisecond, 64
	// measureWithin limits the time of one measurement. If the leader did not answer,
	// measureAgain is the time until the next one.
	measureWithin, measureAgain = 300 * time.Millisecond, time.Second
	// recordOverhead is the space that a stream needs for a message besides its subject,
	// headers and payload: fileStoreMsgSizeRaw of nats-server.
	recordOverhead = 34
	// maxPaces limits the number of senders in paces, and in the shares of each room.
	maxPaces = 10_000
	// senderShare is the part of a room that one sender may fill through one node within
	// the minimum age: a quarter. A sender who fills a room through all three nodes thus
	// leaves a quarter to the others.
	senderShare = 4
)

// space is the last measurement of a room.
type space struct {
	at     time.Time // time of the measurement; zero: none yet
	bytes  int64
	oldest time.Time // time of the oldest message
	since  int64     // bytes that this node has recorded since the measurement
	leader string    // name of the node that has answered
}

// spaceOf returns the bytes by which a message enlarges its stream. The headers count,
// because those of a short message are larger than its payload.
func spaceOf(m *nats.Msg) int64 { return int64(m.Size()) + recordOverhead }

// with returns the largest possible size of the room with one more message. It assumes
// that the two other nodes have recorded as much as this one since the measurement.
func (s space) with(size int64) int64 { return s.bytes + 3*s.since + size }

// outdated reports whether the room must be measured before this message.
func (s space) outdated(limit, size int64, now time.Time) bool {
	age := now.Sub(s.at)
	return age > measureEvery || age > measureFull && s.with(size) > limit/2 || age >= 0 && large(limit, size)
}

func large(limit, size int64) bool { return size > limit/largeMessage }

// pushesOut reports whether one more message would push out a message that the room
// must still keep, because it is younger than the minimum age.
func pushesOut(keep bus.Retention, s space, size int64, now time.Time) bool {
	if s.at.IsZero() {
		return false
	}
	keep = keep.Filled()
	return s.with(size) > keep.MaxBytes && now.Sub(s.oldest) < time.Duration(keep.MinAgeSeconds)*time.Second
}

// admit returns nil if the limits allow a sender to store a message in a room, and
// else the refusal. size is the result of spaceOf.
func (r *Recorder) admit(n *room, m Speech, size int64) *bus.Recorded {
	now := r.cfg.Now()
	r.mu.Lock()
	if n.loss.closed {
		r.mu.Unlock()
		return r.refuse("lost", bus.Conflict, closedDetail)
	}
	limit := n.keep.Filled().MaxBytes
	outdated := n.space.outdated(limit, size, now)
	r.mu.Unlock()
	if outdated {
		r.measure(n)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &n.space
	if s.at.After(r.cfg.Now()) && large(limit, size) { // the leader did not answer
		return r.refuse("unavailable", bus.Unavailable, "how full the room is cannot be known now; try again")
	}
	if pushesOut(n.keep, *s, size, now) {
		return r.refuse("full", bus.Conflict, "the room is full of messages that it promises to keep; an owner gives it more space: unibusctl room set "+string(n.id)+" --max-bytes SIZE")
	}
	idle := m.line && now.Sub(r.crowd.senders) > aloneAfter
	if !idle && !r.pace(m.Pace).allows(int(size), m.tokens(), now) {
		return r.refuse("rate", bus.Unavailable, tooMuch)
	}
	s.since += size
	return nil
}

// share counts the bytes of one sender in a room: in the present period, and in the one
// before. A period is as long as the minimum age of the room's messages.
type share struct {
	began       time.Time
	now, before int64
}

// take counts size bytes. It returns false if the sender would have more than their part
// of the room.
func (s *share) take(size int64, keep bus.Retention, now time.Time) bool {
	period := time.Duration(keep.MinAgeSeconds) * time.Second
	switch age := now.Sub(s.began); {
	case age >= 2*period:
		*s = share{began: now}
	case age >= period:
		*s = share{began: s.began.Add(period), before: s.now}
	}
	young := s.before - int64(float64(s.before)*now.Sub(s.began).Seconds()/period.Seconds())
	if young+s.now+size > keep.MaxBytes/senderShare {
		return false
	}
	s.now += size
	return true
}

// give undoes a take of size bytes at the time taken.
func (s *share) give(size int64, taken time.Time) {
	period := &s.now
	if taken.Before(s.began) {
		period = &s.before
	}
	*period = max(0, *period-size) // it is 0 if the take was two periods ago
}

// share returns the share of a sender. The caller must hold the recorder's mu.
func (n *room) share(who bus.UserKey) *share {
	s := n.shares[who]
	if s == nil {
		if n.shares == nil || len(n.shares) >= maxPaces {
			n.shares = map[bus.UserKey]*share{}
		}
		s = &share{}
		n.shares[who] = s
	}
	return s
}

// aloneAfter is how long nobody else may have needed the node until a room or a sender may
// use lines beyond the limits of their rate.
const aloneAfter = time.Second

// crowd remembers when somebody else has needed this node. The limits of rates are there for
// them, so whoever is alone may use what is idle, and leaves the limits untouched.
type crowd struct {
	room           *room
	sender         bus.UserKey
	rooms, senders time.Time // when another room, or another sender, had a message
}

func (c *crowd) saw(n *room, who bus.UserKey, now time.Time) {
	if c.room != n {
		c.room, c.rooms = n, now
	}
	if c.sender != who {
		c.sender, c.senders = who, now
	}
}

// pace limits the rate of one sender in all rooms, in bytes and in messages. The limit
// of messages is half of that of a room, so that the rest remains for others.
type pace struct{ bytes, messages *rate.Limiter }

func (p pace) allows(size, tokens int, now time.Time) bool {
	size *= tokens
	return p.bytes.TokensAt(now) >= float64(size) && p.messages.AllowN(now, tokens) && p.bytes.AllowN(now, size)
}

// pace returns the limits of a sender. The caller must hold mu.
func (r *Recorder) pace(who bus.UserKey) pace {
	p, known := r.paces[who]
	if !known {
		if len(r.paces) >= maxPaces {
			clear(r.paces)
		}
		p = pace{rate.NewLimiter(nodes*r.cfg.SenderRate, nodes*r.cfg.SenderBurst), rate.NewLimiter(nodes*r.cfg.Rate/2, nodes*r.cfg.Burst/2)}
		r.paces[who] = p
	}
	return p
}

// Space returns the bytes that rooms and files reserve on each node, and the bytes
// that they may reserve. may is 0 while it is unknown.
func (r *Recorder) Space(ctx context.Context) (reserved, may int64) {
	if reserved, may = r.knownSpace(); may != 0 {
		return reserved, may
	}
	r.measureSpace(ctx) // the node has just started
	return r.knownSpace()
}

func (r *Recorder) knownSpace() (reserved, may int64) {
	reserved = files.StreamBytes
	for _, room := range r.cfg.View.State().DurableRooms() {
		reserved += room.Reserves()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return reserved, r.limit
}

// measureSpace reads the storage limit of the account. That limit counts every
// replica. It reports whether a room may have lost its stream: see count.
func (r *Recorder) measureSpace(ctx context.Context) (fewer bool) {
	info, err := r.js.AccountInfo(ctx)
	if err != nil {
		return false // keep the previous value
	}
	fewer = r.count(info.Streams)
	r.mu.Lock()
	r.limit = info.Limits.MaxStore / stream.Replicas
	r.mu.Unlock()
	reserved, may := r.knownSpace()
	r.metrics.reserved.Set(float64(reserved))
	r.metrics.reservable.Set(float64(may))
	return fewer
}

// measure reads the size of a room from its leader. Without an answer it keeps the
// previous measurement. All who need it at the same time share one.
func (r *Recorder) measure(n *room) {
	r.mu.Lock()
	running := n.measuring
	if running == nil {
		done := make(chan struct{})
		n.measuring = done
		defer func() {
			r.mu.Lock()
			defer r.mu.Unlock()
			n.measuring = nil
			close(done)
		}()
	}
	r.mu.Unlock()
	if running != nil {
		<-running
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), measureWithin) //nolint:forbidigo // a message has no context
	defer cancel()
	at := r.cfg.Now()
	s, err := r.js.Stream(ctx, bus.RoomStream(n.id))
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		n.space.at = at.Add(measureAgain)
		return
	}
	state := s.CachedInfo().State
	n.space = space{at: at, bytes: int64(state.Bytes), oldest: state.FirstTime} //nolint:gosec // it fits
	if of := s.CachedInfo().Cluster; of != nil && !n.grown {                    // senders open a line to it
		n.space.leader = of.Leader
	}
}
