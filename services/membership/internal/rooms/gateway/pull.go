package gateway

import (
	"bytes"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file handles pulls and acks, which occur for every consumed message. To stay cheap, they start no goroutine and
// do not call View.Hold.

// handlePull authorizes a pull request and forwards it with the caller's reply subject, so that the messages go from
// the server straight to the caller. target is "<stream>.<consumer>". A rejected pull gets no response: nats.go cannot
// write a status line, and some clients would mistake any other response for a message.
func (g *Gateway) handlePull(user bus.UserKey, nkey, target string, m *nats.Msg) error {
	c, pull, err := parsePull(target, m.Data)
	if err != nil {
		return err
	}
	if !g.limits.pulls.allow(user, g.cfg.Now()) {
		return errRateLimit
	}

	// On the server, a consumer's name is "<owner>~<name>".
	consumer := resolveConsumer(nkey, c.room, c.consumer)
	subject := apiPrefix + pullPrefix + streamPrefix + string(c.room) + "." + consumer.owner + "~" + consumer.name
	body := pull.appendJSON(make([]byte, 0, 128))

	// Hold the read lock until the pull is published, so that the removal of a user can wait for pulls that were
	// already authorized.
	g.pullBarrier.RLock()
	defer g.pullBarrier.RUnlock()
	if _, err := g.check(user, c.requirement()); err != nil {
		return err
	}
	return g.nc.PublishRequest(subject, m.Reply, body)
}

// handleAck forwards a user's ack to the consumer. It performs no authorization of its own. The ack's subject names the
// consumer's owner, the server has already checked that the sender may publish on it, and a connection that loses a
// permission is closed. Acks for a shared consumer (a job queue) are also reported to the OnAck or OnTerminate
// callback.
func (g *Gateway) handleAck(m *nats.Msg) {
	parsed, ok := parseAck(m.Subject, m.Data)
	if !ok {
		g.metrics.count(opAck, errConsumerName)
		return
	}
	if !parsed.consumer.isShared() {
		g.forwardAck(parsed, m)
		return
	}

	deliveries, seq, err := parsed.parseNumbers()
	if err != nil {
		return
	}
	if reason, isTerm := bytes.CutPrefix(m.Data, []byte("+TERM")); isTerm {
		// The callback forwards the ack once the job's dead letter is stored.
		g.cfg.OnTerminate(parsed.room, parsed.consumer.name, seq, deliveries, string(reason), func() { g.forwardAck(parsed, m) })
		return
	}
	g.cfg.OnAck(parsed.room, parsed.consumer.name, seq, m.Data)
	g.forwardAck(parsed, m)
}

// parseNumbers returns how often the acknowledged message was delivered, and its stream sequence. They are the first
// two tokens of a.numbers, which comes from the ack's subject.
func (a ack) parseNumbers() (deliveries, seq uint64, err error) {
	first, rest, _ := strings.Cut(a.numbers, ".")
	second, _, _ := strings.Cut(rest, ".")
	if deliveries, err = strconv.ParseUint(first, 10, 64); err != nil {
		return 0, 0, err
	}
	seq, err = strconv.ParseUint(second, 10, 63)
	return deliveries, seq, err
}

// forwardAck passes the ack m on to the server. It keeps m's reply subject only if the server may send a confirmation
// there.
func (g *Gateway) forwardAck(a ack, m *nats.Msg) {
	// numbers holds the original ack subject's delivery count, sequences, time and pending count.
	subject := "acked." + streamPrefix + string(a.room) + "." + a.consumer.owner + "~" + a.consumer.name + "." + a.numbers
	if m.Reply != "" && g.mayConfirmAck(a, m.Reply) {
		g.metrics.count(opAck, g.nc.PublishRequest(subject, m.Reply, m.Data))
	} else {
		g.metrics.count(opAck, g.nc.Publish(subject, m.Data))
	}
}

// mayConfirmAck reports whether the server may send its confirmation of an ack to the subject reply. For a user's own
// consumer, reply must be in that user's inbox. An ack for a shared consumer does not identify its sender, so the inbox
// of any writer in the room who isn't limited to some topics is accepted.
func (g *Gateway) mayConfirmAck(a ack, reply string) bool {
	nkey := inboxOwner(reply)
	if !a.consumer.isShared() || nkey == "" { // an empty nkey means that reply isn't a user's inbox, and matches no owner
		return nkey == a.consumer.owner
	}

	user, err := g.senders.Key(nkey)
	if err != nil {
		return false
	}
	grant := g.grantOf(user, a.room)
	return grant.Role.MayPublish() && grant.Topics == nil
}
