package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
)

// handleAPI handles a user's JetStream API request on js.<U>.<node>.<API subject>, where U is the user's nkey. The
// subject authenticates the request, because only that user may publish on it.
func (g *Gateway) handleAPI(ctx context.Context, m *nats.Msg) {
	nkey, api := splitAPISubject(m.Subject)
	user, err := g.senders.Key(nkey)

	// Drop a request with an invalid key, or whose reply subject is outside the sender's own inbox. Any other reply
	// subject would make the gateway or the server publish where the caller may not.
	if err != nil || inboxOwner(m.Reply) != nkey {
		g.metrics.count(opUnknown, errNoStream) // counted as rejected; no response is sent
		return
	}

	if target, ok := strings.CutPrefix(api, pullPrefix); ok {
		g.metrics.count(opPull, g.handlePull(user, nkey, target, m))
		return
	}

	// Limit each user's rate of calls, and their number of concurrent calls.
	if !g.limits.calls.allow(user, g.cfg.Now()) || !g.callsInFlight.acquire(user) {
		g.metrics.count(opUnknown, errRateLimit)
		g.respondError(api, m.Reply, errRateLimit)
		return
	}

	go func() {
		defer g.callsInFlight.release(user)
		g.answerCall(ctx, user, api, m)
	}()
}

// answerCall parses and serves a user's call of api, and counts it. If the call fails, it responds with the error.
func (g *Gateway) answerCall(ctx context.Context, user bus.UserKey, api string, m *nats.Msg) {
	call, err := parseCall(api, m.Data)
	if err == nil {
		err = g.serveCall(ctx, user, &call, m.Reply)
	}
	g.metrics.count(call.op, err)
	if err != nil {
		g.auditDenial(user, &call, err)
		g.respondError(api, m.Reply, err)
	}
}

// respondError sends err to reply as a JetStream API error. For a direct get it sends nothing, and the client times
// out. Clients read direct get errors only from a status line, which nats.go cannot write, and nats.js treats any other
// response as the end of a batch.
func (g *Gateway) respondError(api, reply string, err error) {
	if !strings.HasPrefix(api, "DIRECT.GET.") {
		_ = g.respond(reply, errorResponse{toAPIError(err)}) // if this fails, the client times out
	}
}

type errorResponse struct {
	Error *jsapi.Error `json:"error,omitempty"`
}

// serveCall authorizes a JetStream API call, executes it and sends the response to reply. If it returns an error, it
// has sent no response.
func (g *Gateway) serveCall(ctx context.Context, user bus.UserKey, call *apiCall, reply string) error {
	if err := g.checkCall(user, call); err != nil {
		return err
	}
	if call.op == opMessageGet || call.op == opDirectGet {
		return g.getMessage(ctx, user, call, reply)
	}

	response, err := g.executeCall(ctx, user, call)
	if err != nil {
		return err
	}
	return g.sendIfStillAllowed(user, call, func() error { return g.respond(reply, response) })
}

// executeCall performs an authorized JetStream API call for user, and returns the response for the client. Requests for
// a single message, and pull requests, are handled elsewhere.
func (g *Gateway) executeCall(ctx context.Context, user bus.UserKey, call *apiCall) (response any, err error) {
	switch call.op {
	case opAccountInfo:
		return g.accountInfo(ctx)
	case opStreamNames, opStreamList:
		return g.listStreams(ctx, user, call)
	case opStreamInfo:
		return g.streamInfo(ctx, call.room, call.info)
	case opConsumerCreate:
		return g.createConsumer(ctx, user, call)
	case opConsumerInfo:
		info, err := g.consumerInfo(ctx, call.room, resolveConsumer(user.NKey(), call.room, call.consumer))
		return info.forClient(), err
	case opConsumerDelete:
		return g.deleteConsumer(ctx, user, call)
	default: // opConsumerNames or opConsumerList
		return g.listConsumers(ctx, user, call)
	}
}

// sendIfStillAllowed authorizes a call again and, if it is still allowed, calls send. The second check is needed
// because the response may contain data from after the user was removed from the room.
func (g *Gateway) sendIfStillAllowed(user bus.UserKey, call *apiCall, send func() error) error {
	// The hold makes a change to the user's access wait until the response has been sent.
	defer g.cfg.View.Hold(user)()
	if err := g.checkCall(user, call); err != nil {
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

// getMessage serves a request for one stored message, through either STREAM.MSG.GET or a direct get, and sends the
// response to reply. A message that is marked as deleted, or that user may not read, is reported as not found.
func (g *Gateway) getMessage(ctx context.Context, user bus.UserKey, call *apiCall, reply string) error {
	if call.op == opMessageGet {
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
		if err := g.callAPI(ctx, "STREAM.MSG.GET."+protocol.RoomStream(call.room), call.get, &response); err != nil {
			return err
		}
		if g.isDeleted(call.room, response.Message.Seq) {
			return errNoMessage
		}

		return g.sendIfStillAllowed(user, call, func() error {
			if !g.mayRead(user, call.room, response.Message.Subject) {
				return errNoMessage
			}
			return g.respond(reply, response)
		})
	}

	// A direct get returns the message itself, with its subject and sequence number in headers.
	subject := "DIRECT.GET." + protocol.RoomStream(call.room)
	msg, err := g.request(ctx, subject, call.get)
	if err != nil {
		return err
	}
	seq, _ := strconv.ParseUint(msg.Header.Get(nats.JSSequence), 10, 64) // 0 if there is no such message
	return g.sendIfStillAllowed(user, call, func() error {
		if seq == 0 || g.isDeleted(call.room, seq) || !g.mayRead(user, call.room, msg.Header.Get(nats.JSSubject)) {
			// "Not found" is a status line, which nats.go cannot write. So make the server send it, with a request that
			// cannot match.
			return g.nc.PublishRequest(apiPrefix+subject, reply, []byte(`{"last_by_subj":"none"}`))
		}
		return g.nc.PublishMsg(&nats.Msg{Subject: reply, Header: msg.Header, Data: msg.Data})
	})
}

// isDeleted reports whether a message is marked as deleted. A replica may still have it for a moment.
func (g *Gateway) isDeleted(room bus.RoomID, seq uint64) bool {
	record, _, _ := g.cfg.View.State().Room(room)
	return record.Hidden.Has(seq)
}
