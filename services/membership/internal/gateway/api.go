package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// handleAPI handles a user's JetStream API request on js.<U>.<node>.<API subject>, where U is the user's nkey. The
// subject authenticates the request, because only that user may publish on it.
func (g *Gateway) handleAPI(ctx context.Context, m *nats.Msg) {
	nkey, api := splitAPISubject(m.Subject)
	user, err := g.senders.Key(nkey)
	// Any other reply subject would make the gateway or the server publish where the caller may not.
	if err != nil || inboxOwner(m.Reply) != nkey {
		g.metrics.count(opUnknown, errNoStream)
		return
	}
	if target, ok := strings.CutPrefix(api, pullPrefix); ok {
		g.metrics.count(opPull, g.handlePull(user, nkey, target, m))
		return
	}
	if !g.limits.calls.allow(user, g.cfg.Now()) || !g.inFlight.acquire(user) {
		g.metrics.count(opUnknown, errRateLimit)
		g.respondError(api, m.Reply, errRateLimit)
		return
	}
	go func() {
		defer g.inFlight.release(user)
		c, err := parseCall(api, m.Data)
		if err == nil {
			err = g.serveCall(ctx, user, &c, m.Reply)
		}
		g.metrics.count(c.op, err)
		if err != nil {
			g.auditDenial(user, &c, err)
			g.respondError(api, m.Reply, err)
		}
	}()
}

// respondError sends err to reply as a JetStream API error. For a direct get it sends nothing, and the client times
// out. Clients read direct get errors only from a status line, which nats.go cannot write, and nats.js treats any other
// response as the end of a batch.
func (g *Gateway) respondError(api, reply string, err error) {
	if !strings.HasPrefix(api, "DIRECT.GET.") {
		_ = g.respond(reply, errorResponse{toAPIError(err)}) // the client times out
	}
}

type errorResponse struct {
	Error *jsapi.Error `json:"error,omitempty"`
}

// serveCall authorizes a JetStream API call, executes it and sends the response to reply. If it returns an error, it
// has sent no response.
func (g *Gateway) serveCall(ctx context.Context, user bus.UserKey, c *apiCall, reply string) error {
	if err := g.checkCall(user, c); err != nil {
		return err
	}
	if c.op == opMessageGet || c.op == opDirectGet {
		return g.getMessage(ctx, user, c, reply)
	}
	response, err := g.makeCall(ctx, user, c)
	if err != nil {
		return err
	}
	return g.sendIfStillAllowed(user, c, func() error { return g.respond(reply, response) })
}

func (g *Gateway) makeCall(ctx context.Context, user bus.UserKey, c *apiCall) (response any, err error) {
	switch c.op {
	case opAccountInfo:
		return g.accountInfo(ctx)
	case opStreamNames, opStreamList:
		return g.listStreams(ctx, user, c)
	case opStreamInfo:
		return g.streamInfo(ctx, c.room, c.info)
	case opConsumerCreate:
		return g.createConsumer(ctx, user, c)
	case opConsumerInfo:
		info, err := g.consumerInfo(ctx, c.room, resolveConsumer(user.NKey(), c.room, c.consumer))
		return info.forClient(), err
	case opConsumerDelete:
		return g.deleteConsumer(ctx, user, c)
	default:
		return g.listConsumers(ctx, user, c)
	}
}

// sendIfStillAllowed authorizes a call again and, if it is still allowed, calls send. The second check is needed
// because the response may contain data from after the user was removed from the room.
func (g *Gateway) sendIfStillAllowed(user bus.UserKey, c *apiCall, send func() error) error {
	defer g.cfg.View.Hold(user)()
	if err := g.checkCall(user, c); err != nil {
		return err
	}
	err := send()
	if errors.Is(err, nats.ErrMaxPayload) {
		return badRequest("the response exceeds the maximum payload; request less, or read the message with a consumer")
	}
	return err
}

func (g *Gateway) respond(reply string, response any) error {
	body, err := json.Marshal(response)
	if err != nil {
		return err
	}
	return g.nc.Publish(reply, body)
}

// responseType returns the type field of a response.
func responseType(name string) string { return "io.nats.jetstream.api.v1." + name + "_response" }

// accountInfo returns a JetStream account info response with only the API level and the caller's consumer limits. Usage
// is reported as zero, because the real figures would reveal information about other rooms.
func (g *Gateway) accountInfo(ctx context.Context) (any, error) {
	account, err := g.serverAccount(ctx)
	return map[string]any{
		"type":   responseType("account_info"),
		"memory": 0, "storage": 0, "reserved_memory": 0, "reserved_storage": 0, "streams": 0, "consumers": 0,
		"api": map[string]int{"level": account.API.Level, "total": 0, "errors": 0},
		"limits": map[string]any{
			"max_memory": -1, "max_storage": -1, "max_streams": -1, "max_consumers": g.cfg.Limits.PerOwner,
			"max_ack_pending": maxAckPending, "memory_max_stream_bytes": -1, "storage_max_stream_bytes": -1, "max_bytes_required": false,
		},
	}, err
}

// getMessage reads one message.
func (g *Gateway) getMessage(ctx context.Context, user bus.UserKey, c *apiCall, reply string) error {
	if c.op == opMessageGet {
		var response struct {
			Type    string `json:"type"`
			Message struct {
				Subject string          `json:"subject"`
				Seq     uint64          `json:"seq"`
				Header  json.RawMessage `json:"hdrs,omitempty"`
				Data    json.RawMessage `json:"data,omitempty"`
				Time    json.RawMessage `json:"time"`
			} `json:"message"`
		}
		if err := g.callAPI(ctx, "STREAM.MSG.GET."+bus.RoomStream(c.room), c.get, &response); err != nil {
			return err
		}
		if g.isDeleted(c.room, response.Message.Seq) {
			return errNoMessage
		}
		return g.sendIfStillAllowed(user, c, func() error {
			if !g.mayRead(user, c.room, response.Message.Subject) {
				return errNoMessage
			}
			return g.respond(reply, response)
		})
	}
	subject := "DIRECT.GET." + bus.RoomStream(c.room)
	found, err := g.request(ctx, subject, c.get)
	if err != nil {
		return err
	}
	seq, _ := strconv.ParseUint(found.Header.Get(nats.JSSequence), 10, 64)
	return g.sendIfStillAllowed(user, c, func() error {
		if seq == 0 || g.isDeleted(c.room, seq) || !g.mayRead(user, c.room, found.Header.Get(nats.JSSubject)) {
			// nats.go cannot write a status line. So the server says "not found" itself, to a request that cannot match.
			return g.nc.PublishRequest(apiPrefix+subject, reply, []byte(`{"last_by_subj":"none"}`))
		}
		return g.nc.PublishMsg(&nats.Msg{Subject: reply, Header: found.Header, Data: found.Data})
	})
}

// isDeleted reports whether a message is marked as deleted. A replica may still have it for a moment.
func (g *Gateway) isDeleted(room bus.RoomID, seq uint64) bool {
	record, _, _ := g.cfg.View.State().Room(room)
	return record.Hidden.Has(seq)
}
