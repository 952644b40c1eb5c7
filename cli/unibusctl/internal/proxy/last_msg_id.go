package proxy

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/natswire"
)

// This file handles publishes that depend on the ID of a stream's last message. If that condition fails, nats-server
// 2.15 permanently stops every replica of a replicated stream. The proxy rejects such a publish. It
// never removes the header, because the message would then be stored without the condition that it asked for.

const (
	lastMsgIDHeader = "Nats-Expected-Last-Msg-Id"
	lastMsgIDAdvice = "it can permanently stop a replicated stream; use Nats-Expected-Last-Sequence instead"

	// lastMsgIDRejection has the form of JetStream's own response to a bad request.
	lastMsgIDRejection = `{"error":{"code":400,"err_code":10003,"description":"the unibus proxy rejects the header ` +
		lastMsgIDHeader + `: ` + lastMsgIDAdvice + `"}}`

	// maxStoredHeaderSize is the largest header that a stream accepts, so larger ones needn't be checked.
	maxStoredHeaderSize = math.MaxUint16
	// maxTrackedSubscriptions limits the memory that a client's subscriptionTable uses.
	maxTrackedSubscriptions = 65536
)

// filterLastMsgID handles an HPUB line from the client, which payloadSize bytes follow. It reads the message's header,
// and returns what to forward to the node, and how much of the payload is still to be forwarded.
func (s *session) filterLastMsgID(line []byte, payloadSize int) (forward []byte, remaining int, err error) {
	// Most messages are already buffered, and can be cleared without parsing or copying.
	if payloadSize <= s.in.Buffered() {
		if payload, _ := s.in.Peek(payloadSize); !hasLastMsgID(payload) { // Peek can't fail for buffered bytes
			return line, payloadSize, nil
		}
	}

	// The form is "HPUB subject [reply] header-size size". The node rejects any other.
	fields := splitFields(line)
	if len(fields) != 4 && len(fields) != 5 {
		return line, payloadSize, nil
	}
	headerSize, err := strconv.Atoi(fields[len(fields)-2])
	if err != nil || headerSize < 0 || headerSize > min(payloadSize, maxStoredHeaderSize) {
		return line, payloadSize, nil //nolint:nilerr // the node reports an invalid size
	}

	// Copy the line first, because reading the header can overwrite it.
	forward = slices.Concat(line, make([]byte, headerSize))
	header := forward[len(line):]
	if _, err := io.ReadFull(s.in, header); err != nil {
		return nil, 0, err
	}
	remaining = payloadSize - headerSize

	if !hasLastMsgID(header) {
		return forward, remaining, nil
	}

	subject := fields[1]
	s.proxy.log.warn(headerErrors, "rejected a message to %.100q because of its header %s: %s", subject, lastMsgIDHeader, lastMsgIDAdvice)
	if _, err := s.in.Discard(remaining); err != nil {
		return nil, 0, err
	}
	reply := ""
	if len(fields) == 5 {
		reply = fields[2]
	}
	return s.rejectPublish(subject, reply), 0, nil
}

// hasLastMsgID matches the header's name exactly as the server does.
func hasLastMsgID(header []byte) bool {
	return bytes.Contains(header, []byte("\r\n"+lastMsgIDHeader+":"))
}

// rejectPublish tells the client that its message was rejected. It returns the operation to forward instead of the
// message, so that a verbose connection still gets its +OK.
func (s *session) rejectPublish(subject, reply string) []byte {
	sub, canReply := s.subscriptions.takeForReply(reply)
	if !canReply {
		// Libraries pass a permissions error to the application's error handler, and keep the connection open.
		s.toClient.inject(staticOps(fmt.Sprintf("-ERR 'Permissions Violation for Publish to %q with %s: %s'\r\n",
			subject, lastMsgIDHeader, lastMsgIDAdvice)))
		return []byte(noOpLine)
	}

	s.toClient.inject(staticOps(fmt.Sprintf("MSG %s %s %d\r\n%s\r\n", reply, sub.id, len(lastMsgIDRejection), lastMsgIDRejection)))
	if sub.isOneShot { // the node hasn't counted this response, so it would keep the subscription
		return fmt.Appendf(nil, "UNSUB %s\r\n", sub.id)
	}
	return []byte(noOpLine)
}

// subscription is one of a client's subscriptions.
type subscription struct {
	id, subject string
	isOneShot   bool // it ends after one message
}

// subscriptionTable tracks the subscriptions on which a client may expect a response, so that the proxy can send one.
// Only the goroutine that reads from the client may use it.
type subscriptionTable struct {
	lasting map[string]string // subjects by ID

	// oneShots holds only the latest such subscriptions, because the proxy doesn't see when the node ends them.
	oneShots []subscription
}

// track updates the table for a protocol line from the client.
func (t *subscriptionTable) track(line []byte) {
	switch {
	case natswire.HasVerb(line, "SUB"):
		t.trackSub(splitFields(line)[1:])
	case natswire.HasVerb(line, "UNSUB"):
		t.trackUnsub(splitFields(line)[1:])
	}
}

// trackSub records a subscription. args are those of "SUB subject [queue] id".
func (t *subscriptionTable) trackSub(args []string) {
	// A subscription with a queue group isn't for responses.
	if len(args) != 2 || len(t.lasting) >= maxTrackedSubscriptions {
		return
	}

	subject, id := args[0], args[1]
	if t.lasting == nil {
		t.lasting = map[string]string{}
	}
	t.lasting[id] = subject
}

// trackUnsub forgets a subscription, or makes it a one-shot if it is to end after one message. args are those of
// "UNSUB id [limit]".
func (t *subscriptionTable) trackUnsub(args []string) {
	if len(args) == 0 {
		return
	}

	id := args[0]
	subject, isKnown := t.lasting[id]
	delete(t.lasting, id)

	endsAfterOneMessage := len(args) == 2 && args[1] == "1"
	if isKnown && endsAfterOneMessage {
		excess := max(0, len(t.oneShots)-maxOneShots)
		t.oneShots = append(t.oneShots[excess:], subscription{id: id, subject: subject, isOneShot: true})
	}
}

// takeForReply returns a subscription that receives messages on the subject reply, and forgets it if it is a one-shot.
func (t *subscriptionTable) takeForReply(reply string) (sub subscription, found bool) {
	if reply == "" {
		return sub, false
	}

	for i, candidate := range slices.Backward(t.oneShots) {
		if wildcard.Matches(candidate.subject, reply) {
			t.oneShots = slices.Delete(t.oneShots, i, i+1)
			return candidate, true
		}
	}

	// Prefer the longest subject, which is the library's inbox rather than, say, the application's subscription to ">".
	for id, subject := range t.lasting {
		if len(subject) > len(sub.subject) && wildcard.Matches(subject, reply) {
			sub, found = subscription{id: id, subject: subject}, true
		}
	}
	return sub, found
}
