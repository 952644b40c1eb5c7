// Package fence asks a node to stop delivering a room's messages to users who have lost access. This is called fencing
// the room.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// Operators and services that change access send these requests in the control-plane account, CTRL. They are handled by
// the node's gateway, the component that manages JetStream consumers for room members. A request succeeds only if the
// gateway, after receiving it, has stopped all such deliveries from the room's consumers. See docs/design/leases.md.
package fence

import (
	"context"
	"encoding/json"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
)

// The subject prefixes of fence requests and responses. They are under unibus.ask, which every process that renews a lease may
// use.
const (
	requestPrefix  = "unibus.ask.gateway-"
	responsePrefix = "unibus.ask.fenced."
)

type request struct {
	Room bus.RoomID `json:"room,omitempty"`
}

type response struct {
	OK    bool   `json:"ok"`
	Error string `json:"error,omitempty"`
}

// Request asks the gateway service on node to fence room: to stop its consumers' deliveries to users who have lost access. If
// room is empty, the gateway only checks that it could do so: that it has its key, and that its server accepts the key. Any
// failure is returned as a bus.Unavailable error.
func Request(ctx context.Context, nc *nats.Conn, node string, room bus.RoomID) error {
	if err := send(ctx, nc, node, room); err != nil {
		return bus.E(bus.Unavailable, "the gateway of %s: %w", node, err)
	}
	return nil
}

// send asks node's gateway to fence room, that is, to stop its consumers from delivering to users who have lost access.
// It publishes the request, and waits for the response until ctx is canceled. It returns the gateway's error, if any.
func send(ctx context.Context, nc *nats.Conn, node string, room bus.RoomID) error {
	// The response subject is derived from an ID at the end of the request's subject.
	id := nuid.Next()
	sub, err := nc.SubscribeSync(responsePrefix + id)
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }()

	body, _ := json.Marshal(request{room}) // a string always encodes
	if err := nc.Publish(requestPrefix+node+"."+id, body); err != nil {
		return err
	}

	m, err := sub.NextMsgWithContext(ctx)
	if err != nil {
		return errors.New("no response")
	}

	var result response
	if err := json.Unmarshal(m.Data, &result); err != nil || result.OK { // err is nil here if the request succeeded
		return err
	}
	return errors.New(result.Error)
}

// Serve subscribes to the requests that [Request] sends to node. For each one it calls handle in a new goroutine, and sends
// the result back.
func Serve(nc *nats.Conn, node string, handle func(room bus.RoomID) error) (*nats.Subscription, error) {
	return nc.Subscribe(requestPrefix+node+".*", func(m *nats.Msg) {
		var r request
		if json.Unmarshal(m.Data, &r) != nil {
			return
		}

		go func() {
			result := response{OK: true}
			if err := handle(r.Room); err != nil {
				result = response{Error: err.Error()}
			}
			body, _ := json.Marshal(result)

			// The last token of the request's subject identifies the response. If publishing fails, the requester times
			// out.
			_ = nc.Publish(responsePrefix+m.Subject[strings.LastIndexByte(m.Subject, '.')+1:], body)
		}()
	})
}
