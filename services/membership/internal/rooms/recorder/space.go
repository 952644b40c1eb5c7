package recorder

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
)

// This file keeps one sender from using up the space of a room for everybody, because
// a full stream drops its oldest messages, even young ones.

const (
	// usageMaxAge is how long a measurement of a room's size stays valid. usageMaxAgeNearFull applies instead if the
	// room is more than half full. A message larger than the room's limit divided by largeMessageDivisor always
	// triggers a new measurement.
	usageMaxAge         = 250 * time.Millisecond
	usageMaxAgeNearFull = 20 * time.Millisecond
	largeMessageDivisor = 64
	// usageTimeout limits one request for the size of a room's stream. usageRetryDelay is how long to wait before the
	// next request if the stream's leader did not respond.
	usageTimeout    = 300 * time.Millisecond
	usageRetryDelay = time.Second
	// recordOverhead is the space that a stream needs for a message besides its subject,
	// headers and payload: fileStoreMsgSizeRaw of nats-server.
	recordOverhead = 34
	// maxTrackedSenders limits the number of senders for which the recorder tracks rate limits, and for which each room
	// tracks space usage.
	maxTrackedSenders = 10_000
	// senderShareDivisor limits the space that one sender may fill through one node to a quarter of a room, within each
	// period of the room's minimum message age. A sender who publishes through all three nodes thus still leaves a
	// quarter for the others.
	senderShareDivisor = 4
)

const usageUnknownText = "cannot determine the room's free space now; try again"

// roomUsage is the last measured size of a room's stream.
type roomUsage struct {
	measuredAt time.Time // time of the measurement; zero: none yet
	bytes      int64
	oldest     time.Time // time of the oldest message
	bytesSince int64     // bytes that this node has recorded since the measurement
	leader     string    // name of the node that has answered
}

// storedSizeOf returns the number of bytes that m occupies in a stream. It includes the headers, which in a short
// message are larger than the payload.
func storedSizeOf(m *nats.Msg) int64 { return int64(m.Size()) + recordOverhead }

// projectedSize returns the largest possible size of the room with one more message. It assumes
// that the two other nodes have recorded as much as this one since the measurement.
func (u roomUsage) projectedSize(size int64) int64 { return u.bytes + clusterSize*u.bytesSince + size }

// isStale reports whether the room's size must be measured again before storing a message of the given size. limit is
// the room's maximum size. The closer the room could get to its limit, the fresher the measurement must be.
func (u roomUsage) isStale(limit, size int64, now time.Time) bool {
	age := now.Sub(u.measuredAt)
	switch {
	// After a failed measurement, measuredAt is set to a moment in the future, to put off the next attempt until then.
	case age < 0:
		return false
	case isLargeMessage(limit, size): // large relative to the room's limit
		return true
	case u.projectedSize(size) > limit/2:
		return age > usageMaxAgeNearFull
	}
	return age > usageMaxAge
}

func isLargeMessage(limit, size int64) bool { return size > limit/largeMessageDivisor }

// evictsRetained reports whether storing a message of the given size would evict a message that the room must still
// keep, because it is younger than the minimum age. It returns false if the room hasn't been measured yet.
func evictsRetained(retention bus.Retention, usage roomUsage, size int64, now time.Time) bool {
	if usage.measuredAt.IsZero() {
		return false
	}
	if retention.IsSparse() { // state rooms and job rooms never evict messages
		return false
	}

	retention = retention.WithDefaults()
	return usage.projectedSize(size) > retention.MaxBytes && now.Sub(usage.oldest) < time.Duration(retention.MinAgeSeconds)*time.Second
}

// checkLimits decides whether a room can take a message, given its free space and the sender's rate limit. size is the
// message's size in the stream. It returns the rejection to send to the sender. If there is none, it adds size to the
// room's usage and returns nil.
//
// The string passed to each reject call, such as "lost", is a label for the metrics.
func (r *Recorder) checkLimits(room *room, m Message, size int64) *protocol.Recorded {
	if r.isStreamStillLost(room) {
		return r.reject("lost", bus.Conflict, streamLostText)
	}

	// Measure the room's size again if necessary. That is a request, so it happens without the lock.
	now := r.cfg.Now()
	r.mu.Lock()
	limit := room.retention.WithDefaults().MaxBytes
	outdated := room.usage.isStale(limit, size, now)
	r.mu.Unlock()
	if outdated {
		r.refreshRoomUsage(room)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	usage := &room.usage

	// Check this first, because the other rejections tell the sender to wait. State rooms and job rooms (IsSparse) have
	// their own limits.
	if !room.retention.IsSparse() && size > limit/senderShareDivisor {
		return r.rejectTooLarge("share", "the message is larger than a quarter of the room's size limit", room.id)
	}

	// If that measurement failed, measuredAt holds the future time of the next attempt. Small messages may go ahead on
	// the old size, but a large one is too risky.
	if usage.measuredAt.After(r.cfg.Now()) && isLargeMessage(limit, size) {
		return r.reject("unavailable", bus.Unavailable, usageUnknownText)
	}
	if evictsRetained(room.retention, *usage, size, now) {
		return r.reject("full", bus.Conflict,
			withAddSpaceHint("the room is full of messages that are too recent to be removed", room.id))
	}
	if room.retention.Jobs {
		if rejection := r.checkJobSpace(room, m, size); rejection != nil {
			return rejection
		}
	}

	// The sender's rate limit is there to protect other senders. So waive it for a direct connection (a publish stream)
	// if this node has seen no other sender for a while. m.RateKey is the user whose limit applies.
	isUncontended := m.viaStream && now.Sub(r.contention.senderSwitchedAt) > uncontendedAfter
	if !isUncontended && !r.limiterFor(m.RateKey).allows(int(size), m.rateLimitCost(), now) {
		return r.rejectWithReason(reasonRateLimited, "rate", bus.Unavailable, senderRateText)
	}
	usage.bytesSince += size
	return nil
}

// senderUsage counts the bytes of one sender in a room, in the current period and in the previous
// one. A period is as long as the minimum age of the room's messages.
type senderUsage struct {
	periodStart       time.Time
	current, previous int64
}

// reserve adds size bytes to the sender's usage. It returns false, and adds nothing, if that would exceed the share of
// the room that one sender may fill within the room's minimum message age.
func (s *senderUsage) reserve(size int64, retention bus.Retention, now time.Time) bool {
	period := time.Duration(retention.MinAgeSeconds) * time.Second

	// Start a new period if the current one is over.
	switch age := now.Sub(s.periodStart); {
	case age >= 2*period:
		*s = senderUsage{periodStart: now}
	case age >= period:
		*s = senderUsage{periodStart: s.periodStart.Add(period), previous: s.current}
	}

	// Estimate a sliding window: the previous period counts less and less as the current one passes.
	stillRecent := s.previous - int64(float64(s.previous)*now.Sub(s.periodStart).Seconds()/period.Seconds())
	if stillRecent+s.current+size > retention.MaxBytes/senderShareDivisor {
		return false
	}
	s.current += size
	return true
}

// rejectTooLarge is like reject, for a message that wouldn't fit even if the room were empty.
func (r *Recorder) rejectTooLarge(why, reason string, id bus.RoomID) *protocol.Recorded {
	rejection := r.reject(why, bus.Conflict, withAddSpaceHint(reason, id))
	rejection.TooLarge = true
	return rejection
}

// withAddSpaceHint appends the command that enlarges a room to the reason for a rejection.
func withAddSpaceHint(reason string, id bus.RoomID) string {
	return reason + "; an owner can add space with: unibusctl room set " + string(id) + " --max-bytes SIZE"
}

// refund undoes a reservation of size bytes made at the time taken.
func (s *senderUsage) refund(size int64, reservedAt time.Time) {
	counter := &s.current
	if reservedAt.Before(s.periodStart) {
		counter = &s.previous
	}
	*counter = max(0, *counter-size) // it is 0 if the reservation was two periods ago
}

// shareOfPerson returns the tracker of how much of the room a sender has recently filled, creating it if necessary. All keys
// of a person share one tracker, which is stored under the person's first key, as returned by firstKey. The caller must
// hold Recorder.mu.
func (r *room) shareOfPerson(sender bus.UserKey, firstKey func(bus.UserKey) bus.UserKey) *senderUsage {
	s := r.senderUsage[sender]
	if s != nil {
		return s
	}

	// Bound the memory by starting afresh when too many senders are tracked.
	if r.senderUsage == nil || len(r.senderUsage) >= maxTrackedSenders {
		r.senderUsage = map[bus.UserKey]*senderUsage{}
	}

	first := firstKey(sender)
	if r.senderUsage[first] == nil {
		r.senderUsage[first] = &senderUsage{}
	}
	r.senderUsage[sender] = r.senderUsage[first]
	return r.senderUsage[first]
}

// firstKeyOf returns the first key of the person who has or had the key k.
func (r *Recorder) firstKeyOf(k bus.UserKey) bus.UserKey { return r.cfg.View.State().Person(k).First }

// uncontendedAfter is how long a room or sender must be the only one on this node before its publish
// streams may exceed the rate limits.
const uncontendedAfter = time.Second

// contentionTracker records when this node last handled a message for a different room, or from a different sender.
// Rate limits exist only to protect other traffic, so a sender that has the node to itself may exceed them on a publish
// stream.
type contentionTracker struct {
	room                             *room
	sender                           bus.UserKey
	roomSwitchedAt, senderSwitchedAt time.Time // when another room, or another sender, had a message
}

// noteMessage keeps track of whether different rooms or senders are competing for this node. It is called for each
// message, and records when the room or the sender last differed from that of the message before.
//
// If those times are long ago, one sender has the node to itself. Its rate limits then protect nobody, and can be
// waived.
func (c *contentionTracker) noteMessage(lastRoom *room, lastSender bus.UserKey, now time.Time) {
	if c.room != lastRoom {
		c.room = lastRoom
		c.roomSwitchedAt = now
	}
	if c.sender != lastSender {
		c.sender = lastSender
		c.senderSwitchedAt = now
	}
}

// senderLimiter limits the rate of one sender in all rooms, in bytes and in messages. The limit
// of messages is half of that of a room, so that the rest remains for others.
type senderLimiter struct{ bytes, messages *rate.Limiter }

// allows reports whether the sender may store a message of size bytes now, and charges it to both limits if so. tokens
// is the message's weight: see Message.rateLimitCost.
func (l senderLimiter) allows(size, tokens int, now time.Time) bool {
	size *= tokens
	return l.bytes.TokensAt(now) >= float64(size) && l.messages.AllowN(now, tokens) && l.bytes.AllowN(now, size)
}

// limiterFor returns a sender's two rate limiters, for bytes and for messages, creating them if necessary. The caller
// must hold mu.
func (r *Recorder) limiterFor(sender bus.UserKey) senderLimiter {
	l, known := r.senderLimiters[sender]
	if !known {
		if len(r.senderLimiters) >= maxTrackedSenders {
			clear(r.senderLimiters) // bounds the memory, at the cost of resetting all limits
		}

		// The configured rates are per node, and assume that NATS spreads a sender's messages over all clusterSize
		// nodes. But messages on a direct connection (a publish stream) all arrive at one node, which must then allow
		// clusterSize times as many. To serve both with one limiter, its rate is multiplied by clusterSize, and so is
		// the cost of each message that comes over NATS.
		l = senderLimiter{
			rate.NewLimiter(clusterSize*r.cfg.SenderRate, clusterSize*r.cfg.SenderBurst), // bytes
			rate.NewLimiter(clusterSize*r.cfg.Rate/2, clusterSize*r.cfg.Burst/2),         // messages: half of a room's rate, to leave the rest for others
		}
		r.senderLimiters[sender] = l
	}
	return l
}

// Space returns the bytes that rooms and files reserve on each node, and the bytes that they may reserve.
// capacity is 0 while it is unknown.
func (r *Recorder) Space(ctx context.Context) (reserved, capacity int64) {
	reserved, capacity = r.knownSpace()
	if capacity != 0 {
		return reserved, capacity
	}
	r.refreshLimitAndDetectLoss(ctx) // the node has just started
	return r.knownSpace()
}

func (r *Recorder) knownSpace() (reserved, capacity int64) {
	for _, room := range r.cfg.View.State().DurableRooms() {
		reserved += room.ReservedBytes()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return reserved + r.fileBytes, r.storageLimit
}

// refreshLimitAndDetectLoss updates the cached storage limit of one node, the space reserved for files, and the related
// metrics. It reports whether the account has fewer streams than expected, which means that a room may have lost its
// stream.
func (r *Recorder) refreshLimitAndDetectLoss(ctx context.Context) (isStreamMissing bool) {
	info, err := r.js.AccountInfo(ctx)
	if err != nil {
		return false // keep the previous value
	}
	isStreamMissing = r.detectMissingStreams(info.Streams)

	lookupCtx, cancel := context.WithTimeout(ctx, usageTimeout) // a stream without a leader does not respond
	defer cancel()
	fileStream, err := r.js.Stream(lookupCtx, files.Stream)
	r.mu.Lock()
	if err == nil { // otherwise keep the previous value
		r.fileBytes = fileStream.CachedInfo().Config.MaxBytes
	}
	r.storageLimit = info.Limits.MaxStore / stream.Replicas // the account's limit covers all replicas
	r.mu.Unlock()

	reserved, capacity := r.knownSpace()
	r.metrics.reserved.Set(float64(reserved))
	r.metrics.reservable.Set(float64(capacity))
	return isStreamMissing
}

// refreshRoomUsage fetches the size of a room's stream from its leader. If the leader does not respond, the previous
// measurement is kept. Concurrent callers share one request.
func (r *Recorder) refreshRoomUsage(room *room) {
	// Wait for a measurement that is already in progress, or else register this one.
	r.mu.Lock()
	inProgress := room.measurementDone
	if inProgress == nil {
		done := make(chan struct{})
		room.measurementDone = done
		defer func() {
			r.mu.Lock()
			defer r.mu.Unlock()
			room.measurementDone = nil
			close(done)
		}()
	}
	r.mu.Unlock()
	if inProgress != nil {
		<-inProgress
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout) //nolint:forbidigo // a message has no context
	defer cancel()
	requestedAt := r.cfg.Now()
	s, err := r.js.Stream(ctx, protocol.RoomStream(room.id))

	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		// A measurement time in the future delays the next attempt.
		room.usage.measuredAt = requestedAt.Add(usageRetryDelay)
		return
	}

	state := s.CachedInfo().State
	room.usage = roomUsage{measuredAt: requestedAt, bytes: int64(state.Bytes), oldest: state.FirstTime}
	if cluster := s.CachedInfo().Cluster; cluster != nil && !room.wasOncePlain { // a room that was once plain can't use publish streams
		// Senders are told the leader, so that they can open a publish stream to it.
		room.usage.leader = cluster.Leader
	}
}
