package api

import (
	"crypto/subtle"
	"crypto/tls"
	"net/http"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
	"unibus.internal/services/membership/internal/api/throttle"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

// Limits on open publish streams, per node and per user. A client needs one stream.
const (
	maxPublishStreams        = 4096
	maxPublishStreamsPerUser = 50
)

type publishStreamQuery struct {
	Binding string          `query:"binding"`
	Node    schema.NodeName `query:"node"`
	Name    string          `query:"name" maxLength:"64"`
}

// publishStreamOperation returns the operation that upgrades an HTTP connection to a publish stream: a direct
// connection to this node's recorder, the component that stores the messages of durable rooms. The request must name
// this node and be signed for this TLS connection, and the caller must have write access to a durable room.
func publishStreamOperation() operation {
	slots := throttle.NewSemaphore("publish streams", maxPublishStreams, maxPublishStreamsPerUser)
	spec := route.Spec{ID: "openLine", Method: http.MethodGet, Path: route.PublishStreamPath}

	return newOperation[publishStreamQuery, emptyRequest](spec, publishStreamOpen, []int{http.StatusSwitchingProtocols},
		func(a *api, x *exchange, in *publishStreamQuery) error {
			if err := a.checkPublishStream(x, in); err != nil {
				return err
			}
			return a.startPublishStream(x, in.Name, slots)
		})
}

// checkPublishStream checks that the request is meant for this node and this TLS connection, and that the caller has a
// use for the stream.
func (a *api) checkPublishStream(x *exchange, in *publishStreamQuery) error {
	if localNode := a.view.Config().Node; string(in.Node) != localNode {
		return bus.E(bus.Conflict, "this is node %s", localNode)
	}
	if !matchesTLSBinding(x.r.TLS, in.Binding) {
		return bus.E(bus.Conflict,
			"the request was signed for another TLS connection: a proxy between the client and this node is terminating TLS")
	}
	if !slices.ContainsFunc(x.caller.access.Rooms, func(g access.Grant) bool { return g.Durable && g.Role.MayPublish() }) {
		return bus.E(bus.Forbidden, "you do not have write access to any durable room")
	}
	return nil
}

// startPublishStream takes over the request's connection, and has the recorder serve it in the background. The stream
// holds one of slots until it ends.
func (a *api) startPublishStream(x *exchange, clientName string, slots *throttle.Semaphore) error {
	release, err := slots.Acquire(x.caller.key)
	if err != nil {
		return err
	}
	conn, buffered, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		release()
		return invalidf("a publish stream needs HTTP/1.1")
	}

	x.status = http.StatusSwitchingProtocols
	publisher := recorder.Caller{
		Key: x.caller.key, Access: x.caller.access, From: conn.RemoteAddr().String(),
		Name: strings.ToValidUTF8(clientName, ""),
	}
	sentTooEarly := buffered.Reader.Buffered() > 0 // a client must wait for the response before it sends anything
	go func() {
		defer release()
		defer x.auth.conns.OnConnState(conn, http.StateClosed) // net/http doesn't report the close of a hijacked connection
		if sentTooEarly {
			line.ForceClose(conn)
			return
		}
		a.recorder.PublishStreams.Serve(conn, publisher)
	}()
	return nil
}

// matchesTLSBinding reports whether a publish stream request was signed for the TLS connection on which it
// arrived. Otherwise a TLS-terminating proxy could publish as any user whose requests it forwards.
func matchesTLSBinding(c *tls.ConnectionState, binding string) bool {
	if c == nil {
		return false
	}
	expected, err := line.ChannelBinding(c)
	return err == nil && subtle.ConstantTimeCompare([]byte(expected), []byte(binding)) == 1
}
