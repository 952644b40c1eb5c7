package recorder

import (
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
)

// handleMsg stores a message that arrived on a room's NATS subscription, and replies to its sender. For each room it is
// called sequentially, in the order in which the server received the messages.
func (r *Recorder) handleMsg(room *room, m *nats.Msg) {
	sender, topic, err := r.parseSubject(room.id, m)
	if err != nil {
		r.replyToSender(room.id, m.Reply, sender, *r.reject("malformed", bus.Invalid, err.Error())) // "malformed" is a metric label
		return
	}

	message := Message{Sender: sender, RateKey: sender, Topic: topic, Header: m.Header, Data: m.Data, wireSize: m.Size()}
	r.waitForCapacity(room, message.size(), &room.blockedSince, func() bool {
		queued, _, err := m.Sub.Pending()
		return err == nil && queued > 1 // the number includes m
	})
	r.storeMessage(room, message, func(result protocol.Recorded) { r.replyToSender(room.id, m.Reply, sender, result) })
}

// Message is a message to be stored in a durable room.
type Message struct {
	Sender     bus.UserKey
	RateKey    bus.UserKey // the user whose rate limit it uses
	Topic      string
	Header     nats.Header // as set by the sender
	Data       []byte
	Priority   Priority // in a job room
	fromSystem bool     // a system notice; only Announce sets this
	viaStream  bool     // received on a publish stream
	// wireSize is the size in which the message arrived, with its topic and all headers; 0: unknown.
	wireSize int
}

// size returns the memory that a message holds while it waits.
func (m Message) size() int { return max(m.wireSize, len(m.Data)) }

// canWrite reports whether a message may be stored in a room.
func canWrite(view *lease.View, state access.State, id bus.RoomID, m Message) bool {
	if m.fromSystem {
		return access.AcceptsAnnouncements(state, id)
	}
	a, err := view.Access(m.Sender)
	return err == nil && a != nil && a.MayPublishTopic(id, m.Topic, state.Now) && mayUseCondition(state, id, m)
}

// mayUseCondition reports whether the sender may use the subject that the message's condition names. The result of a
// condition tells whether that subject has a message, so a limited member could otherwise probe the names of other topics.
func mayUseCondition(state access.State, id bus.RoomID, m Message) bool {
	subject := m.Header.Get(jetstream.ExpectedLastSubjSeqSubjHeader)
	return subject == "" || subject == protocol.StoreTopic(id, m.Topic) || subject == protocol.StoreSubject(id, m.Sender, m.Topic) ||
		access.MayReadSubject(access.TopicsOf(state, id, m.Sender), id, subject)
}

// clusterSize is the number of nodes among which a room's NATS messages are spread. It is also the number of rate limit
// tokens that such a message costs. A message on a publish stream costs only one token, because all of those arrive at
// a single node, which may therefore accept as many as the whole cluster.
const clusterSize = 3

func (m Message) rateLimitCost() int {
	if m.viaStream {
		return 1
	}
	return clusterSize
}

// storeMessage checks whether a message may be stored, and sends it to the room's stream. It calls onResult once
// with the result, or never if the result stays unknown.
func (r *Recorder) storeMessage(room *room, m Message, onResult func(protocol.Recorded)) {
	// In a state room, a new value also replaces those that the sender stored under their earlier keys.
	if room.isStateRoom {
		onResult = r.withFormerValueCleanup(stateValue{room.id, m.Sender, m.Topic}, onResult)
	}
	if rejection := r.publishToStream(room, m, onResult); rejection != nil {
		onResult(*rejection)
	}
}

// publishToStream validates and authorizes a message and publishes it to the room's stream. It returns the rejection if
// the message was not sent. Otherwise it returns nil, and onResult is called when JetStream's ack arrives.
func (r *Recorder) publishToStream(room *room, m Message, onResult func(protocol.Recorded)) (rejection *protocol.Recorded) {
	if room.encrypted && !seal.IsMessage(m.Data) {
		return r.reject("clear_text", bus.Invalid,
			"the room is encrypted and only accepts encrypted messages: send it with unibusctl room pub or the Go SDK")
	}

	header, err := storedHeaders(room.id, m.Sender, m.Header)
	isJobRoom := room.isJobRoom.Load()

	// A dead letter or retry that unibus itself stores is exempt from the limits on headers.
	if isJobRoom && m.fromSystem {
		header = systemHeaders(m.Header)
		err = nil
	}
	if errors.Is(err, errWrongStream) {
		return r.rejectWithReason(reasonWrongStream, "malformed", bus.Invalid, err.Error())
	}
	if err != nil {
		return r.reject("malformed", bus.Invalid, err.Error())
	}
	if room.isStateRoom || isJobRoom { // subscribers would otherwise wait for a sender's messages that were removed
		delete(header, protocol.OrderHeader)
	}

	out := &nats.Msg{Subject: protocol.StoreSubject(room.id, m.Sender, m.Topic), Header: header, Data: m.Data}
	storedSize := storedSizeOf(out)
	if rejection := r.checkLimits(room, m, storedSize); rejection != nil {
		return rejection
	}
	if room.isStateRoom {
		if rejection := r.checkStateSpace(room, m.Sender, out); rejection != nil {
			return rejection
		}
	}

	// Authorize last, because the checks above can take longer than the lease lasts. Changes to the sender's access
	// wait until release is called.
	release, rejection := r.authorizeWrite(room, m)
	if rejection != nil {
		return rejection
	}

	token, rejection := r.addPending(&pendingMessage{
		room: room, release: release, onResult: onResult, size: m.size(),
		storedSize: storedSize, sentAt: r.cfg.Now(),
	}, m)
	if rejection != nil {
		release()
		return rejection
	}

	out.Reply = r.inbox + "." + token
	err = r.cfg.Conn.PublishMsg(out)
	if err == nil {
		return nil
	}

	// The publish failed, so undo the registration.
	p := r.removePending(token)
	if p == nil {
		return nil // it has already timed out, and was released then
	}
	r.refundShare(p)
	release()
	if errors.Is(err, nats.ErrMaxPayload) {
		return r.reject("not_sent", bus.Invalid, "the message is larger than the servers' maximum payload")
	}
	return r.reject("not_sent", bus.Unavailable, "this node is not connected to its nats-server")
}

// authorizeWrite decides whether m may be stored in the room now. If so, the caller must call release once the message
// is stored or has failed.
func (r *Recorder) authorizeWrite(room *room, m Message) (release func(), rejection *protocol.Recorded) {
	release, err := r.cfg.View.Decide(m.Sender, func(state access.State) error {
		// The server has checked the permission too, but the message may have waited in a queue since.
		if !canWrite(r.cfg.View, state, room.id, m) {
			return errWriteForbidden
		}

		// Don't store the message while a consumer might still deliver it to a user who was removed from the room.
		if !r.cfg.IsFenced(room.id) {
			return errNotFenced
		}
		return nil
	})
	switch {
	case errors.Is(err, errWriteForbidden):
		return nil, r.reject("forbidden", bus.Forbidden, errWriteForbidden.Msg)
	case errors.Is(err, errNotFenced):
		return nil, r.reject("unavailable", bus.Unavailable, errNotFenced.Error())
	case err != nil:
		return nil, r.reject("unavailable", bus.Unavailable, "this node cannot decide now")
	}
	return release, nil
}

// reject counts a rejected message in the metrics under the label why, and returns the result to send to its sender.
func (r *Recorder) reject(why string, code bus.Code, detail string) *protocol.Recorded {
	r.countRejection(why)
	return &protocol.Recorded{Code: code, Detail: detail}
}

// rejectWithReason is like reject, but also sets a machine-readable reason, for callers that act on it.
func (r *Recorder) rejectWithReason(reason bus.ErrorReason, why string, code bus.Code, detail string) *protocol.Recorded {
	result := r.reject(why, code, detail)
	result.Reason = reason
	return result
}

// parseSubject returns the sender and the topic of a message. The sender is authenticated,
// because the server lets only that user publish on this subject.
func (r *Recorder) parseSubject(id bus.RoomID, m *nats.Msg) (sender bus.UserKey, topic string, err error) {
	subjectRoom, sender, topic, err := r.senders.ParseRoomSubject(m.Subject)
	if err == nil && subjectRoom != id {
		err = bus.E(bus.Invalid, "the subject belongs to another room")
	}
	return sender, topic, err
}

var errNotFenced = errors.New("the room is not accepting messages yet, because a consumer may still deliver to a former member; try again")

// errWriteForbidden is the rejection of a sender without permission to write.
var errWriteForbidden = bus.E(bus.Forbidden, "not allowed to write into this room")

// waitForCapacity blocks until a message of the given size can be sent to JetStream, that is, until enough earlier
// messages have been acknowledged. It gives up after maxQueueWait. Either way it just returns: the next step of storing
// checks the capacity again, and rejects the message if there is none.
//
// Waiting is better than rejecting at once. The sender would retry the message after later ones, and subscribers would
// have to wait for it to restore the order.
//
// Messages arrive in a queue, and the whole queue shares the time limit. Otherwise ten queued messages could wait ten
// times as long, and be stored after their senders had given up. *blockedSince is the queue's state: when its first
// message had to wait, or zero.
func (r *Recorder) waitForCapacity(room *room, size int, blockedSince *time.Time, hasMoreQueued func() bool) {
	for {
		r.mu.Lock()
		fits := r.hasCapacity(room, size)

		// slotFreed is closed when an acknowledgement frees capacity.
		if !fits && r.slotFreed == nil {
			r.slotFreed = make(chan struct{})
		}
		freed := r.slotFreed
		r.mu.Unlock()
		if fits {
			break
		}

		now := r.cfg.Now()
		if blockedSince.IsZero() {
			*blockedSince = now
		}
		remaining := maxQueueWait - now.Sub(*blockedSince)
		if remaining <= 0 {
			break
		}
		timeout := time.NewTimer(remaining)
		select {
		case <-freed:
		case <-timeout.C:
		}
		timeout.Stop()
	}

	// Once the queue is empty, the next message gets a fresh time limit.
	if !hasMoreQueued() {
		*blockedSince = time.Time{}
	}
}

// hasCapacity reports whether the limits allow one more message of this size. The caller must
// hold mu.
func (r *Recorder) hasCapacity(room *room, size int) bool {
	return room.pendingMsgs < maxPendingMsgsPerRoom && room.pendingBytes+size <= maxPendingBytesPerRoom &&
		r.pendingMsgs < maxPendingMsgs && r.pendingBytes+size <= maxPendingBytes
}

// addPending is the last check before a message is sent to JetStream. It registers the message as awaiting its ack, and
// returns the token for the ack's reply subject. If a limit is exceeded, it returns the rejection for the sender
// instead.
func (r *Recorder) addPending(p *pendingMessage, m Message) (token string, rejection *protocol.Recorded) {
	r.mu.Lock()
	defer r.mu.Unlock()
	room := p.room

	// Check the number of messages in flight, and the room's rate limit. That limit is there to protect other rooms. So
	// waive it for a direct connection (a publish stream) if this node has had no message for another room for a while.
	r.contention.noteMessage(room, m.RateKey, p.sentAt)
	isUncontended := m.viaStream && p.sentAt.Sub(r.contention.roomSwitchedAt) > uncontendedAfter
	if !r.hasCapacity(room, p.size) || (!isUncontended && !room.limiter.AllowN(p.sentAt, m.rateLimitCost())) {
		return "", r.rejectWithReason(reasonRateLimited, "quota", bus.Unavailable, roomOverloadText)
	}

	// Each sender may fill only a share of the room's storage. r.firstKeyOf identifies the person behind a key, so that
	// a new key doesn't get a new share. This check comes last because it charges the share, and senders retry rejected
	// messages.
	p.senderShare = room.shareOfPerson(m.RateKey, r.firstKeyOf)
	// State rooms and job rooms (IsSparse) have no shares, because a replaced value or a finished job frees its space
	// again.
	if !room.retention.IsSparse() && !p.senderShare.reserve(p.storedSize, room.retention.WithDefaults(), p.sentAt) {
		return "", r.reject("share", bus.Conflict,
			withAddSpaceHint("you have filled your part of this room with messages that are too recent to be removed", room.id))
	}

	p.lastSeqAtSend = room.lastSeq // lets the ack reveal a stream that was reset
	room.pendingMsgs++
	room.pendingBytes += p.size
	r.pendingMsgs++
	r.pendingBytes += p.size

	r.lastToken++
	token = strconv.FormatUint(r.lastToken, 36)
	r.pending[token] = p
	if m.viaStream {
		room.batch.lastInFlight = p // publish streams send in batches, and the ack of a batch's last message starts the next
	}
	r.wakeTimerLoop()
	return token, nil
}

// wakeTimerLoop wakes runTimers.
func (r *Recorder) wakeTimerLoop() {
	select {
	case r.wakeTimers <- struct{}{}:
	default:
	}
}

// refundShare gives back the room space that was charged to a sender for a message that was not stored. Otherwise the
// sender's retries during a leader election would use up their share of the room.
func (r *Recorder) refundShare(p *pendingMessage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.senderShare.refund(p.storedSize, p.sentAt)
}

// removePending removes and returns the message that is awaiting its JetStream ack under token, or nil if there is
// none. It frees the message's capacity, wakes those waiting for capacity, and starts the room's next batch if one is
// due.
func (r *Recorder) removePending(token string) *pendingMessage {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pending[token]
	if p == nil {
		return nil
	}
	delete(r.pending, token)

	if r.slotFreed != nil {
		close(r.slotFreed)
		r.slotFreed = nil
	}

	room := p.room

	// Messages from publish streams are sent in batches. If p was the last of its batch, send the next one.
	if room.batch.complete(p) {
		go r.PublishStreams.flushBatch(room)
	}
	room.pendingMsgs--
	room.pendingBytes -= p.size
	r.pendingMsgs--
	r.pendingBytes -= p.size
	return p
}

// pubAck is JetStream's acknowledgement of a published message.
type pubAck struct {
	Stream    string              `json:"stream"`
	Seq       uint64              `json:"seq"`
	Duplicate bool                `json:"duplicate"`
	Error     *jetstream.APIError `json:"error"`
}

// handlePubAck handles JetStream's ack for a pending message, and passes the result to the message's sender. The last
// token of the ack's subject identifies the message.
func (r *Recorder) handlePubAck(m *nats.Msg) {
	p := r.removePending(m.Subject[strings.LastIndexByte(m.Subject, '.')+1:])
	if p == nil {
		return // too late: the message has timed out, and the sender may have retried it
	}
	defer p.release() // stop delaying changes to the sender's access

	var ack pubAck
	err := json.Unmarshal(m.Data, &ack)
	isRefusal := err == nil && ack.Error != nil
	isStored := err == nil && ack.Error == nil && ack.Stream == protocol.RoomStream(p.room.id) && ack.Seq != 0

	// A message that wasn't stored is refunded to the sender's share of the room. State rooms and job rooms have no
	// shares.
	switch {
	case isStored:
		r.confirmStored(p, ack)
	case len(m.Data) == 0 && m.Header.Get("Status") == "503": // no responders
		r.refundShare(p)
		p.onResult(*r.reject("no_leader", bus.Unavailable, "the room has no leader now; try again"))
		r.mu.Lock()
		p.room.needsStreamCheck = true
		r.mu.Unlock()
	case isRefusal && ack.Error.ErrorCode == errCodeWrongSequence:
		r.refundShare(p)
		p.onResult(*r.rejectWithReason(reasonWrongSequence, "condition", bus.Conflict, ack.Error.Description)) // the SDK reads the server's text
	case isRefusal && ack.Error.ErrorCode == errCodeSubjectInFlight:
		r.refundShare(p)
		p.onResult(*r.rejectWithReason(reasonSubjectInFlight, "condition", bus.Unavailable, subjectInFlightText))
	case isRefusal && p.room.isStateRoom && stream.IsFull(ack.Error):
		p.onResult(*r.rejectFullState(p.room.id))
	case isRefusal && p.room.isJobRoom.Load() && stream.IsFull(ack.Error):
		p.onResult(*r.rejectFullJobRoom(p.room.id))
	default:
		r.refundShare(p)
		if ack.Error == nil || !stream.IsDuplicateInFlight(ack.Error) { // a duplicate in flight is only a retry to a slow stream
			r.cfg.Log.Warn("a message is not stored", "room", p.room.id, "answer", string(m.Data[:min(len(m.Data), 200)]))
		}
		p.onResult(*r.reject("not_stored", bus.Unavailable, "not stored; try again"))
	}
}

// confirmStored tells the sender of p that the message is stored, and updates the metrics and the room's position.
func (r *Recorder) confirmStored(p *pendingMessage, ack pubAck) {
	r.metrics.recorded.Inc()
	r.outcomes.stored.Add(1)
	if ack.Duplicate {
		r.metrics.duplicates.Inc()
		r.refundShare(p)
	}
	r.metrics.storeDuration.Observe(r.cfg.Now().Sub(p.sentAt).Seconds())

	r.mu.Lock()
	leader := p.room.usage.leader
	r.mu.Unlock()
	p.onResult(protocol.Recorded{Seq: ack.Seq, Duplicate: ack.Duplicate, Leader: leader})

	// Track the room's newest sequence number, and schedule its announcement to subscribers.
	r.mu.Lock()
	if !ack.Duplicate {
		r.detectSequenceReset(p, ack.Seq)
	}
	if room := p.room; ack.Seq > room.lastSeq {
		room.lastSeq = ack.Seq
		room.headsSent = 0
		room.nextHeadAt = r.cfg.Now().Add(headAnnounceDelays[0])
		r.wakeTimerLoop()
	}
	r.mu.Unlock()
}

// replyToSender sends the result to the sender's own inbox. It ignores every other reply
// subject, because a sender could use one to make this service publish in its own
// name.
func (r *Recorder) replyToSender(id bus.RoomID, reply string, sender bus.UserKey, result protocol.Recorded) {
	if reply == "" || !protocol.IsOwnInbox(sender, reply) {
		return
	}
	if err := r.publishJSON(reply, newPubAck(id, result)); err != nil {
		r.cfg.Log.Debug("cannot respond to a sender", "err", err)
	}
}

func (r *Recorder) publishJSON(subject string, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return r.cfg.Conn.Publish(subject, raw)
}
