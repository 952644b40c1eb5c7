package gateway

import (
	"bytes"
	"fmt"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file has the two paths that every consumed message takes. They start no goroutine and take no hold.

// handlePull passes a pull on with the caller's reply subject, so the messages go from the server straight to the
// caller. A refused pull gets no response: nats.go cannot write a status line, and some clients would take any other
// response for a message.
func (g *Gateway) handlePull(user bus.UserKey, nkey, target string, m *nats.Msg) error {
	c, pull, err := parsePull(target, m.Data)
	if err != nil {
		return err
	}
	if !g.limits.pulls.allow(user, g.cfg.Now()) {
		return errRateLimit
	}
	consumer := resolveConsumer(nkey, c.room, c.consumer)
	subject := apiPrefix + pullPrefix + streamPrefix + string(c.room) + "." + consumer.owner + "~" + consumer.name
	body := pull.appendJSON(make([]byte, 0, 128))
	g.pulls.RLock()
	defer g.pulls.RUnlock()
	if _, err := g.check(user, c.requirement()); err != nil {
		return err
	}
	return g.nc.PublishRequest(subject, m.Reply, body)
}

// handleAck passes an ack on. It needs no decision: the server has checked the sender's permission for the owner of the
// consumer, and a connection that has lost a permission is closed.
func (g *Gateway) handleAck(m *nats.Msg) {
	a, ok := parseAck(m.Subject, m.Data)
	if !ok {
		g.metrics.count(opAck, errConsumerName)
		return
	}
	if reason, isTerm := bytes.CutPrefix(m.Data, []byte("+TERM")); isTerm && a.consumer.isShared() {
		var deliveries, seq uint64
		if _, err := fmt.Sscanf(a.numbers, "%d.%d.", &deliveries, &seq); err == nil {
			g.cfg.OnTerminate(a.room, a.consumer.name, seq, deliveries, string(reason), func() { g.forwardAck(a, m) })
		}
		return
	}
	g.forwardAck(a, m)
}

func (g *Gateway) forwardAck(a ack, m *nats.Msg) {
	subject := "acked." + streamPrefix + string(a.room) + "." + a.consumer.owner + "~" + a.consumer.name + "." + a.numbers
	if m.Reply != "" && g.mayConfirmAck(a, m.Reply) {
		g.metrics.count(opAck, g.nc.PublishRequest(subject, m.Reply, m.Data))
	} else {
		g.metrics.count(opAck, g.nc.Publish(subject, m.Data))
	}
}

// mayConfirmAck reports whether the server may confirm an ack to a reply subject. The ack of a shared consumer does not
// say which writer has sent it, so there the inbox of any writer has to do.
func (g *Gateway) mayConfirmAck(a ack, reply string) bool {
	nkey := inboxOwner(reply)
	if !a.consumer.isShared() || nkey == "" {
		return nkey == a.consumer.owner
	}
	user, err := g.senders.Key(nkey)
	return err == nil && g.grantOf(user, a.room).Role.MayPublish()
}
