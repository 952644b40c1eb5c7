package gateway

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/tick"
)

// This file relays live requests (NATS request-reply within a room) and their responses. Package protocol
// describes their subjects.
//
// They need neither a hold nor a fence, because each message is authorized separately and then sent at once. A message
// that is published after an access change was confirmed is checked against the new state, or reaches a node without a
// lease.

const (
	// responseTimeout is how long after a live (NATS request-reply) request the gateway still relays responses to it.
	responseTimeout = time.Minute
	// responseGracePeriod is how long a stopping gateway waits for the responses to its last request.
	responseGracePeriod = time.Second
	// The rate limits of each requester, and of each responder.
	maxRequestsPerSecond      = 5000
	maxRequestBytesPerSecond  = 16 << 20
	maxResponsesPerSecond     = 50_000
	maxResponseBytesPerSecond = 64 << 20
)

var (
	errNoResponders   = bus.E(bus.NotFound, "no responders")
	errTopicForbidden = bus.E(bus.Forbidden, "your membership of the room does not allow this topic")
)

// liveRequests holds the gateway's shared state for relaying live requests, which are NATS request-reply messages
// within a room. It keeps no per-request state; that travels in the reply subject (see ticket).
type liveRequests struct {
	tickets       ticketSealer
	requestLimit  *volumeLimiter[bus.UserKey]
	responseLimit *volumeLimiter[string] // by responder's nkey; responses without a name share the limit of their room
	answered      answeredRequests
	metrics       liveMetrics
	lastRequest   atomic.Int64 // Unix time in nanoseconds
}

func newLiveRequests(cfg Config) *liveRequests {
	return &liveRequests{
		tickets:       newTicketSealer(cfg.Now()),
		requestLimit:  newVolumeLimiter[bus.UserKey](maxRequestsPerSecond, maxRequestBytesPerSecond),
		responseLimit: newVolumeLimiter[string](maxResponsesPerSecond, maxResponseBytesPerSecond),
		metrics:       newLiveMetrics(cfg.Metrics),
	}
}

// liveRequestSubject returns the subject pattern to which a node's nats-server maps its clients' live (request-reply)
// requests.
func liveRequestSubject(node string) string { return "asking." + node + ".*.*.>" }

// subscribeResponses subscribes to the responses to the live requests that this gateway relays. It must be called
// before the first request is relayed. No other node can take over these responses, because only this process can
// decrypt their reply subjects.
func (g *Gateway) subscribeResponses() {
	if _, err := g.nc.Subscribe("reply.*._answer."+g.cfg.Node+".*", g.handleLiveResponse); err != nil {
		g.cfg.Log.Error("the gateway cannot subscribe", "err", err)
	}
}

// awaitLastResponses waits until responseGracePeriod has passed since the last relayed request, so that a stopping
// gateway can still relay the responses.
func (g *Gateway) awaitLastResponses(ctx context.Context) {
	if idle := g.cfg.Now().Sub(time.Unix(0, g.live.lastRequest.Load())); idle < responseGracePeriod {
		_ = tick.Pause(context.WithoutCancel(ctx), responseGracePeriod-max(idle, 0))
	}
}

// parseLiveRequest parses a request-reply request on asking.<node>.<room>.<U>.<topic...>, where U is the requester's
// nkey. It returns the topic and a ticket that says where responses go. ok is false if the subject is malformed or the
// reply subject isn't the requester's own inbox, so that not even an error can be sent. The room and the topic are not
// validated.
func parseLiveRequest(senders *bus.Senders, m *nats.Msg) (t ticket, topic string, ok bool) {
	tokens := strings.SplitN(m.Subject, ".", 5)
	if len(tokens) != 5 {
		return t, "", false
	}
	requester, err := senders.Key(tokens[3])
	if err != nil || !protocol.IsOwnInbox(requester, m.Reply) {
		return t, "", false
	}

	t = ticket{room: bus.RoomID(tokens[2]), requester: requester, inbox: m.Reply, wantsErrors: m.Header.Get(protocol.ErrorsHeader) == "true"}
	t.oneEach = m.Header.Get(protocol.OneEachHeader) == "true" // pass on only each responder's first response
	return t, tokens[4], true
}

// handleLiveRequest relays a user's request-reply request to the responders in its room, and counts the outcome. If the
// request is rejected, the requester may get an error response.
func (g *Gateway) handleLiveRequest(m *nats.Msg) {
	ticket, topic, ok := parseLiveRequest(&g.senders, m)
	if !ok {
		g.live.metrics.requests[liveInvalid].Inc()
		return
	}

	err := g.relayRequest(ticket, topic, m)
	g.live.metrics.requests[liveResultOf(err)].Inc()
	if err != nil {
		g.rejectRequest(ticket, err)
	}
}

// relayRequest authorizes the request m and publishes it to the responders on topic. t is the ticket that says who
// asked and where responses go. The gateway doesn't store it, but encrypts it into the new reply subject, on which only
// the room's writers can publish.
func (g *Gateway) relayRequest(t ticket, topic string, m *nats.Msg) error {
	now := g.cfg.Now()
	if !g.live.requestLimit.allow(t.requester, m.Size(), now) {
		return errTooManyRequests
	}

	if _, err := bus.ParseRoomID(string(t.room)); err != nil {
		return err
	}
	topics, err := g.checkWriter(t.requester, t.room)
	if err != nil {
		return err
	}
	if _, err := bus.ParseTopic(topic); err != nil {
		return err
	}
	if !topics.MayPublish(topic) {
		return errTopicForbidden
	}

	header, err := relayedHeaders(m.Header)
	if err != nil {
		return err
	}

	t.topic = topic
	t.expires = now.Add(responseTimeout)
	g.live.lastRequest.Store(now.UnixNano()) // a stopping gateway waits for the responses to its last request
	return g.publishLive(&nats.Msg{
		Subject: "asked." + strings.SplitN(m.Subject, ".", 3)[2], // keeps <room>.<requester>.<topic>; the server maps "asked." to "ask."
		Reply:   "reply." + string(t.room) + "._answer." + g.cfg.Node + "." + g.live.tickets.seal(t),
		Header:  header, Data: m.Data,
	})
}

// checkWriter checks that user may write in room, and so may send and answer live (request-reply) requests. It returns
// the user's topic permissions. A room of which the user is not a member yields the same error as one that does not
// exist.
func (g *Gateway) checkWriter(user bus.UserKey, room bus.RoomID) (*bus.TopicPermissions, error) {
	switch grant, err := g.authorize(user, room, bus.Writer); {
	case err == nil:
		return grant.Topics, nil
	case errors.Is(err, errNoLease):
		return nil, bus.E(bus.Unavailable, "%w", err).WithReason(bus.ReasonNoQuorum)
	case errors.Is(err, errEncrypted):
		return nil, bus.E(bus.Invalid, "room %s is encrypted, and live requests do not support encryption: use "+
			"another room, or Room.Request in the Go SDK", room)
	}
	return nil, bus.E(bus.Forbidden, "you may not write into room %s", room).WithRoomReason(bus.ReasonNoRoom, room)
}

// publishLive publishes a relayed request or response, and converts a failure to a bus.Error.
func (g *Gateway) publishLive(m *nats.Msg) error {
	switch err := g.nc.PublishMsg(m); {
	case err == nil:
		return nil
	case errors.Is(err, nats.ErrMaxPayload):
		return bus.E(bus.Invalid, "the message is larger than the servers' maximum payload")
	default:
		return bus.E(bus.Unavailable, "the gateway has lost its connection: %w", err)
	}
}

// rejectRequest sends the requester an error response that explains why a live request was not delivered. Most clients
// treat any response as a success, so it is sent only if the requester opted in to errors or the request itself is
// invalid.
func (g *Gateway) rejectRequest(t ticket, cause error) {
	code := bus.CodeOf(cause)
	if !t.wantsErrors && code != bus.Invalid {
		return
	}

	status := http.StatusServiceUnavailable
	switch {
	case code == bus.Invalid:
		status = http.StatusBadRequest
	case code == bus.Forbidden:
		status = http.StatusForbidden
	case errors.Is(cause, errTooManyRequests):
		status = http.StatusTooManyRequests
	}

	body, _ := json.Marshal(map[string]string{"code": string(code), "detail": cause.Error()})
	header := nats.Header{
		protocol.RefusedHeader: {string(code)}, protocol.ServiceErrorHeader: {cause.Error()}, protocol.ServiceErrorCodeHeader: {strconv.Itoa(status)},
	}
	if reason, _ := bus.ReasonOf(cause); reason != "" {
		header.Set(protocol.ReasonHeader, string(reason))
	}
	_ = g.nc.PublishMsg(&nats.Msg{Subject: t.inbox, Data: body, Header: header})
}

func (g *Gateway) handleLiveResponse(m *nats.Msg) {
	g.live.metrics.responses[liveResultOf(g.relayResponse(m))].Inc()
}

// relayResponse passes the response to a request in a room on to the requester's inbox, after checking that both sides
// still have access. The response's subject is:
//
//	reply.<origin>._answer.<node>.<ticket>
//
// origin is the responder's nkey, or the room's name for an anonymous response. The server has already checked that the
// publisher is that user, or a writer in that room. The ticket is an encrypted record of the request: who asked, where,
// and their inbox.
//
// All responders get the same reply subject, so a response is anonymous unless the responder puts its own nkey there.
// Sending each responder its own copy of the request would identify them all, but would break queue groups.
func (g *Gateway) relayResponse(m *nats.Msg) error {
	now := g.cfg.Now()
	origin, _, _ := strings.Cut(strings.TrimPrefix(m.Subject, "reply."), ".")                    // the second token
	request, ok := g.live.tickets.open(m.Subject[strings.LastIndexByte(m.Subject, '.')+1:], now) // the last token
	if !ok {
		return errUnknownTicket
	}

	// If origin isn't the request's room, it must be the nkey of a user who may read the request.
	hasResponderKey := origin != string(request.room)
	if hasResponderKey {
		responder, err := g.senders.Key(origin)
		if err != nil {
			return bus.E(bus.Forbidden, "the response must be sent in the same room as the request") // not an nkey, so it is another room's name
		}
		if topics, err := g.checkWriter(responder, request.room); err != nil || !topics.MaySubscribe(request.topic) {
			return cmp.Or(err, error(errTopicForbidden)) // err if the user is no writer, or else the topic is the problem
		}
	}

	// The requester may have lost access since sending the request.
	if topics, err := g.checkWriter(request.requester, request.room); err != nil || !topics.MayPublish(request.topic) {
		return cmp.Or(err, error(errTopicForbidden))
	}
	if !g.live.allowResponse(request, origin, m.Size(), now) {
		return errTooManyRequests
	}

	// If nobody subscribes to the request, nats-server itself responds with status 503. It never has a key, so a
	// responder with one can't fake that.
	if isServerNoRespondersReport(m, hasResponderKey) {
		g.rejectRequest(request, errNoResponders)
		return errNoResponders
	}

	responder := ""
	if hasResponderKey {
		responder = origin
	}
	return g.forwardResponse(m, request.inbox, responder)
}

// forwardResponse publishes the response m to the requester's inbox. responder is the nkey to name in its headers, or ""
// if the response is anonymous.
func (g *Gateway) forwardResponse(m *nats.Msg, inbox, responder string) error {
	send := func(header nats.Header, data []byte) error {
		if responder != "" {
			header = withHeader(header, protocol.ResponderHeader, responder)
		}
		return g.publishLive(&nats.Msg{Subject: inbox, Header: header, Data: data})
	}
	header, err := relayedHeaders(m.Header)
	if err == nil {
		err = send(header, m.Data)
	}

	// If the response can't be relayed, report it as the responder's failure and not as a rejection, because the
	// responder has already acted on the request.
	if bus.CodeOf(err) == bus.Invalid {
		_ = send(nats.Header{
			protocol.ServiceErrorHeader:     {"the response cannot be passed on: " + err.Error()},
			protocol.ServiceErrorCodeHeader: {strconv.Itoa(http.StatusBadGateway)},
		}, nil)
	}
	return err
}

// allowResponse applies the limits on responses. They are kept for each origin, so that no responder can use up the share
// of another.
func (l *liveRequests) allowResponse(t ticket, origin string, size int, now time.Time) bool {
	if t.oneEach && !l.answered.add(origin, t.id) {
		return false
	}
	return l.responseLimit.allow(origin, size, now)
}

// isServerNoRespondersReport reports whether m is the server's report that nobody subscribes to a request. isNamed says that
// the responder identified itself. The server never does that, so a named responder can't use these headers to cut
// short a request that went to many hosts.
func isServerNoRespondersReport(m *nats.Msg, isNamed bool) bool {
	return !isNamed && len(m.Data) == 0 && m.Header.Get("Status") == "503" && m.Header.Get("Nats-Subject") != ""
}

func withHeader(h nats.Header, name, value string) nats.Header {
	if h == nil {
		h = nats.Header{}
	}
	h.Set(name, value)
	return h
}
