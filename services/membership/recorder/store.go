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
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

// handleMsg handles one message of a room. The calls for a room come one after the other,
// in the order in which the server received the messages.
func (r *Recorder) handleMsg(n *room, m *nats.Msg) {
	sender, topic, err := r.parseSubject(n.id, m)
	if err != nil {
		r.replyToSender(n.id, m.Reply, sender, *r.reject("malformed", bus.Invalid, err.Error()))
		return
	}
	message := Message{Sender: sender, RateKey: sender, Topic: topic, Header: m.Header, Data: m.Data, wireSize: m.Size()}
	r.waitForCapacity(n, message.size(), &n.blockedSince, func() bool {
		queued, _, err := m.Sub.Pending()
		return err == nil && queued > 1 // the number includes m
	})
	r.storeMessage(n, message, func(result bus.Recorded) { r.replyToSender(n.id, m.Reply, sender, result) })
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
	return subject == "" || subject == bus.StoreTopic(id, m.Topic) || subject == bus.StoreSubject(id, m.Sender, m.Topic) ||
		access.MayReadSubject(access.TopicsOf(state, id, m.Sender), id, subject)
}

// clusterSize is the number of nodes among which a room's NATS messages are spread. It is also the number of rate limit
// tokens that such a message costs. A message on a publish stream costs only one token, because all of those arrive at
// a single node, which may therefore accept as many as the whole cluster.
const clusterSize = 3

func (m Message) rateTokens() int {
	if m.viaStream {
		return 1
	}
	return clusterSize
}

// storeMessage checks whether a message may be stored, and sends it to the room's stream. It calls onResult once
// with the result, or never if the result stays unknown.
func (r *Recorder) storeMessage(n *room, m Message, onResult func(bus.Recorded)) {
	if n.isStateRoom {
		onResult = r.withFormerValueCleanup(stateValue{n.id, m.Sender, m.Topic}, onResult)
	}
	if rejection := r.publishToStream(n, m, onResult); rejection != nil {
		onResult(*rejection)
	}
}

// publishToStream validates and authorizes a message and publishes it to the room's stream. It returns the rejection if
// the message was not sent. Otherwise it returns nil, and onResult is called when JetStream's ack arrives.
func (r *Recorder) publishToStream(n *room, m Message, onResult func(bus.Recorded)) (rejection *bus.Recorded) {
	if n.encrypted && !seal.IsMessage(m.Data) {
		return r.reject("clear_text", bus.Invalid,
			"the room is encrypted and only accepts encrypted messages: send it with unibusctl room pub or the Go SDK")
	}
	header, err := storedHeaders(n.id, m.Sender, m.Header, r.cfg.View.Level())
	isForJobs := n.isJobRoom.Load()
	if isForJobs && m.fromSystem {
		header = systemHeaders(m.Header)
		err = nil
	}
	if errors.Is(err, errWrongStream) {
		return r.rejectFor(reasonWrongStream, "malformed", bus.Invalid, err.Error())
	}
	if err != nil {
		return r.reject("malformed", bus.Invalid, err.Error())
	}
	if n.isStateRoom || isForJobs { // subscribers would otherwise wait for a sender's messages that were removed
		delete(header, bus.OrderHeader)
	}
	out := &nats.Msg{Subject: bus.StoreSubject(n.id, m.Sender, m.Topic), Header: header, Data: m.Data}
	space := storedSizeOf(out)
	if rejection := r.checkLimits(n, m, space); rejection != nil {
		return rejection
	}
	if n.isStateRoom {
		if rejection := r.checkStateSpace(n, m.Sender, out); rejection != nil {
			return rejection
		}
	}
	release, err := r.cfg.View.Decide(m.Sender, func(state access.State) error {
		// last, because checkLimits can take longer than the lease lasts
		// The server has checked this too, but the message may have waited in a queue since.
		if !canWrite(r.cfg.View, state, n.id, m) {
			return errWriteForbidden
		}
		if !r.cfg.IsFenced(n.id) {
			return errNotFenced
		}
		return nil
	})
	switch {
	case errors.Is(err, errWriteForbidden):
		return r.reject("forbidden", bus.Forbidden, errWriteForbidden.Msg)
	case errors.Is(err, errNotFenced):
		return r.reject("unavailable", bus.Unavailable, errNotFenced.Error())
	case err != nil:
		return r.reject("unavailable", bus.Unavailable, "this node cannot decide now")
	}
	token, rejection := r.addPending(&pendingMessage{
		room: n, release: release, onResult: onResult, size: m.size(),
		storedSize: space, sentAt: r.cfg.Now(),
	}, m)
	if rejection != nil {
		release()
		return rejection
	}
	out.Reply = r.inbox + "." + token
	if err = r.cfg.Conn.PublishMsg(out); err == nil {
		return nil
	}
	p := r.removePending(token)
	if p == nil {
		return nil
	}
	r.refundShare(p)
	release()
	if errors.Is(err, nats.ErrMaxPayload) {
		return r.reject("not_sent", bus.Invalid, "the message is larger than the servers' maximum payload")
	}
	return r.reject("not_sent", bus.Unavailable, "this node is not connected to its nats-server")
}

// reject counts a rejected message in the metrics under the label why, and returns the result to send to its sender.
func (r *Recorder) reject(why string, code bus.Code, detail string) *bus.Recorded {
	r.countRejection(why)
	return &bus.Recorded{Code: code, Detail: detail}
}

// rejectFor is like reject, for a rejection on which later code acts.
func (r *Recorder) rejectFor(reason bus.ErrorReason, why string, code bus.Code, detail string) *bus.Recorded {
	result := r.reject(why, code, detail)
	result.Reason = reason
	return result
}

// parseSubject returns the sender and the topic of a message. The sender is authenticated,
// because the server lets only that user publish on this subject.
func (r *Recorder) parseSubject(id bus.RoomID, m *nats.Msg) (sender bus.UserKey, topic string, err error) {
	in, sender, topic, err := r.senders.ParseRoomSubject(m.Subject)
	if err == nil && in != id {
		err = bus.E(bus.Invalid, "the subject belongs to another room")
	}
	return sender, topic, err
}

var errNotFenced = errors.New("the room is not accepting messages yet, because a consumer may still deliver to a former member; try again")

// errWriteForbidden is the rejection of a sender without the right to write.
var errWriteForbidden = bus.E(bus.Forbidden, "not allowed to write into this room")

// waitForCapacity blocks while too many messages are awaiting JetStream acks to admit another of the given size.
// Rejecting the message at once would be worse: its sender would retry it after later messages, and subscribers would
// have to wait for it to restore the order.
//
// Blocking also delays the messages queued behind this one, so maxQueueWait applies to the queue as a whole. It runs
// from *blockedSince, the time when the first message had to wait. Once it has passed, queued messages that do not fit
// are rejected without waiting. Otherwise the recorder would only store messages that their senders have already given
// up on. more reports whether further messages are queued; if none are, *blockedSince is reset.
func (r *Recorder) waitForCapacity(n *room, size int, blockedSince *time.Time, more func() bool) {
	for {
		r.mu.Lock()
		fits := r.hasCapacity(n, size)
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
		left := maxQueueWait - now.Sub(*blockedSince)
		if left <= 0 {
			break
		}
		late := time.NewTimer(left)
		select {
		case <-freed:
		case <-late.C:
		}
		late.Stop()
	}
	if !more() {
		*blockedSince = time.Time{}
	}
}

// hasCapacity reports whether the limits allow one more message of this size. The caller must
// hold mu.
func (r *Recorder) hasCapacity(n *room, size int) bool {
	return n.pendingMsgs < maxPendingMsgsPerRoom && n.pendingBytes+size <= maxPendingBytesPerRoom &&
		r.pendingMsgs < maxPendingMsgs && r.pendingBytes+size <= maxPendingBytes
}

// addPending registers a message as awaiting its JetStream ack, and returns the token for the ack's reply subject. It
// returns a rejection instead if a limit is exceeded. Only an accepted message is charged to the sender's share of the
// room, because senders retry rejected ones.
func (r *Recorder) addPending(p *pendingMessage, m Message) (token string, rejection *bus.Recorded) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := p.room
	r.contention.observe(n, m.RateKey, p.sentAt)
	idle := m.viaStream && p.sentAt.Sub(r.contention.otherRoomAt) > uncontendedAfter
	if !r.hasCapacity(n, p.size) || (!idle && !n.limiter.AllowN(p.sentAt, m.rateTokens())) {
		return "", r.rejectFor(reasonRateLimited, "quota", bus.Unavailable, roomOverloadText)
	}
	p.senderShare = n.shareFor(m.RateKey, r.firstKeyOf)
	// Shares do not apply to state rooms and job rooms, where a replaced value or a finished job frees its space again.
	if !n.retention.IsSparse() && !p.senderShare.reserve(p.storedSize, n.retention.WithDefaults(), p.sentAt) {
		return "", r.reject("share", bus.Conflict, shareExceededText(n.id, n.retention.WithDefaults(), p.storedSize))
	}
	p.lastSeqAtSend = n.lastSeq
	n.pendingMsgs++
	n.pendingBytes += p.size
	r.pendingMsgs++
	r.pendingBytes += p.size
	r.lastToken++
	token = strconv.FormatUint(r.lastToken, 36)
	r.pending[token] = p
	if m.viaStream {
		n.batch.last = p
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

// removePending removes a message from pending. It returns nil if the message is not there any
// more.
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
	n := p.room
	if n.batch.complete(p) {
		go r.PublishStreams.flushBatch(n)
	}
	n.pendingMsgs--
	n.pendingBytes -= p.size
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

// handlePubAck handles JetStream's ack for a pending message.
func (r *Recorder) handlePubAck(m *nats.Msg) {
	p := r.removePending(m.Subject[strings.LastIndexByte(m.Subject, '.')+1:])
	if p == nil {
		return // too late: the message has timed out, and the sender may have retried it
	}
	defer p.release()
	var ack pubAck
	switch err := json.Unmarshal(m.Data, &ack); {
	case len(m.Data) == 0 && m.Header.Get("Status") == "503":
		r.refundShare(p)
		p.onResult(*r.reject("no_leader", bus.Unavailable, "the room has no leader now; try again"))
		r.mu.Lock()
		p.room.needsStreamCheck = true
		r.mu.Unlock()
	case err == nil && ack.Error != nil && ack.Error.ErrorCode == errCodeWrongSequence:
		r.refundShare(p)
		p.onResult(*r.rejectFor(reasonWrongSequence, "condition", bus.Conflict, ack.Error.Description)) // the SDK reads the server's text
	case err == nil && ack.Error != nil && ack.Error.ErrorCode == errCodeSubjectInFlight:
		r.refundShare(p)
		p.onResult(*r.rejectFor(reasonSubjectInFlight, "condition", bus.Unavailable, subjectInFlightText))
	case err == nil && ack.Error != nil && p.room.isStateRoom && stream.IsFull(ack.Error):
		p.onResult(*r.rejectFullState(p.room.id))
	case err == nil && ack.Error != nil && p.room.isJobRoom.Load() && stream.IsFull(ack.Error):
		p.onResult(*r.rejectFullJobRoom(p.room.id))
	case err != nil || ack.Error != nil || ack.Stream != bus.RoomStream(p.room.id) || ack.Seq == 0:
		r.refundShare(p)
		if ack.Error == nil || !stream.IsDuplicateInFlight(ack.Error) { // a slow stream gets each message again while it stores it
			r.cfg.Log.Warn("a message is not stored", "room", p.room.id, "answer", string(m.Data[:min(len(m.Data), 200)]))
		}
		p.onResult(*r.reject("not_stored", bus.Unavailable, "not stored; try again"))
	default:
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
		p.onResult(bus.Recorded{Seq: ack.Seq, Duplicate: ack.Duplicate, Leader: leader})
		r.mu.Lock()
		if !ack.Duplicate {
			r.detectSequenceReset(p, ack.Seq)
		}
		if n := p.room; ack.Seq > n.lastSeq {
			n.lastSeq = ack.Seq
			n.headsSent = 0
			n.nextHeadAt = r.cfg.Now().Add(headAnnounceDelays[0])
			r.wakeTimerLoop()
		}
		r.mu.Unlock()
	}
}

// replyToSender sends the result to the sender's own inbox. It ignores every other reply
// subject, because a sender could use one to make this service publish in its own
// name.
func (r *Recorder) replyToSender(id bus.RoomID, reply string, sender bus.UserKey, result bus.Recorded) {
	if reply == "" || !bus.IsOwnInbox(sender, reply) {
		return
	}
	if err := r.publishJSON(reply, newStockAck(id, result)); err != nil {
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
