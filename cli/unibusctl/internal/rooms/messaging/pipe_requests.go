package messaging

import (
	"cmp"
	"context"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

const (
	// maxOpenRequests is the maximum number of requests that a pipe may have awaiting responses.
	maxOpenRequests = 1024
	// maxRemembered limits how many received requests a pipe remembers in order to respond to them. The same limit applies to
	// the requests that it has sent.
	maxRemembered = 16 << 10
	// requestHeader marks a message sent by Room.Request. Replies use the topic _re.<requester's key>.<header value>.
	requestHeader = bus.HeaderPrefix + "Request"
)

// pipeLine is a line of a pipe's stdin: a message, a live request or the response to one.
type pipeLine struct {
	outgoingLine
	Responses *int             `json:"responses" doc:"Sends the message as a request, and waits for this many replies. 0 means all."`
	Timeout   float64          `json:"timeout" doc:"How many seconds a request waits for replies."`
	ReplyTo   int              `json:"reply_to" doc:"Sends the message as a reply. Copy the value from the request field of the incoming request."`
	Failure   *responseFailure `json:"failure" doc:"In a reply, reports an error."`
}

// parsePipeLine parses and validates one JSON line of a pipe's input. It returns the line's fields, and stores the
// message to send in out. The line is a plain message, a request (it has "responses") or a response (it has
// "reply_to").
func parsePipeLine(line string, out *client.OutgoingMessage) (in pipeLine, err error) {
	// Decode into in. The last argument points out its embedded part, whose text and data fields are checked.
	if err := decodeStrictly(line, &in, &in.outgoingLine); err != nil {
		return in, bus.E(bus.Invalid, "a line of stdin is no message: %w", err).WithHint(exampleLine)
	}

	if problem := in.fieldProblem(); problem != "" {
		return in, bus.E(bus.Invalid, "%s", problem).WithHint("unibusctl help requests")
	}

	// copyTo rejects a line that has neither text, data nor a topic. But a response that reports a failure needs no
	// payload. So unless it has data, mark the text as given, even if it is empty.
	if in.Failure != nil && !in.Data.present {
		in.Text.present = true
	}
	return in, in.copyTo(out)
}

// fieldProblem says why the line's combination of fields makes no sense, or returns "" if it is valid.
func (l *pipeLine) fieldProblem() string {
	isRequest := l.Responses != nil // Responses is the number of responses to wait for
	isResponse := l.ReplyTo != 0
	isTimeoutValid := l.Timeout >= 0 && l.Timeout <= MaxRequestTimeout.Seconds()
	hasMessageFields := l.Topic != "" || l.ID != "" || l.Headers != nil
	switch {
	case isRequest && isResponse:
		return "a line may have responses or reply_to, not both"
	case l.Timeout != 0 && !isRequest:
		return "timeout is only valid in a request, which has responses"
	case l.Failure != nil && !isResponse:
		return "failure is only valid in a response, which has reply_to"
	case isRequest && (*l.Responses < 0 || !isTimeoutValid):
		return "responses must be 0 or more, and timeout at most 60 seconds"
	case isRequest && l.ID != "":
		return "a request must not have an id"
	case isResponse && hasMessageFields:
		return "a response must not have a topic, id or headers"
	}
	return ""
}

// recentMap is a map that forgets its oldest entries. It is safe for concurrent use.
type recentMap[K comparable, V any] struct {
	mu           sync.Mutex
	newer, older map[K]V
}

// put stores an entry. When the newer generation of entries is full, it replaces the older one, which is forgotten.
func (r *recentMap[K, V]) put(k K, v V) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.newer == nil || len(r.newer) == maxRemembered {
		r.older = r.newer
		r.newer = map[K]V{}
	}
	r.newer[k] = v
}

func (r *recentMap[K, V]) get(k K) (v V, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if v, ok = r.newer[k]; !ok {
		v, ok = r.older[k]
	}
	return v, ok
}

// subscribeRequests subscribes to the live requests of grant's room, if the pipe has a topic to respond on and isn't
// subscribed yet. Each request is printed with a number, which a later input line uses to respond. If no rooms were
// named explicitly, it skips rooms in which the user cannot respond: encrypted ones, and those they may not write to.
func (p *pipe) subscribeRequests(ctx context.Context, grant bus.RoomGrant) error {
	cannotRespond := grant.Encrypted || !grant.Role.MayPublish()
	isSkipped := p.requestedRooms == nil && cannotRespond
	if p.responder.Topic == "" || p.requestSubs[grant.Room] != nil || isSkipped {
		return nil
	}

	subscribeCtx, cancel := p.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	r, err := p.conn.Room(subscribeCtx, grant.Room)
	if err != nil {
		return err
	}

	p.requestSubs[grant.Room], err = r.SubscribeRequests(subscribeCtx, p.responder, func(m client.Message) {
		line := newLiveMessage(m, p.memberCacheFor(r).lookup(ctx, m.Sender))
		line.Request = int(p.lastRequestNumber.Add(1))
		m.Data = nil // a response needs neither the payload nor the headers
		m.Header = nil
		p.receivedRequests.put(line.Request, m)
		if err := p.PrintJSONLine(line); err != nil {
			p.Warn(err)
		}
	})
	return err
}

func (p *pipe) memberCacheFor(r *client.Room) *syncMemberCache {
	names, _ := p.memberCaches.LoadOrStore(r.ID(), newSyncMemberCache(p.Session, r))
	return names.(*syncMemberCache)
}

// startRequest sends the request from an input line in the background, and prints its responses followed by its result.
// It never blocks, because the next input line may be the response that an open request is waiting for.
func (pp *pipePublisher) startRequest(ctx context.Context, lineNumber int, in pipeLine, out client.OutgoingMessage) {
	select {
	case pp.openRequests <- struct{}{}:
	default:
		pp.printResult(pipeResponse{Sent: lineNumber, Room: in.Room}, bus.E(bus.Unavailable, "not sent: %d requests are open", maxOpenRequests))
		return
	}

	pp.inFlight.Go(func() {
		defer func() { <-pp.openRequests }()
		count, err := pp.request(ctx, lineNumber, in, out)
		pp.printResult(pipeResponse{Sent: lineNumber, Room: in.Room, Responses: count}, err)
	})
}

// request sends the live request from an input line, and prints each response as it arrives. It returns the number of
// responses.
func (p *pipe) request(ctx context.Context, lineNumber int, in pipeLine, out client.OutgoingMessage) (count int, err error) {
	r, err := p.openRoom(ctx, p.conn, in.Room)
	if err != nil {
		return 0, err
	}

	opts := client.RequestOptions{Header: out.Header, Max: *in.Responses}
	waitCtx, cancel := context.WithTimeout(ctx, cmp.Or(time.Duration(in.Timeout*float64(time.Second)), defaultRequestTimeout))
	defer cancel()

	for m, err := range r.RequestMany(waitCtx, out.Topic, out.Data, opts) {
		if err != nil {
			return count, err
		}
		line := newLiveMessage(m, p.memberCacheFor(r).lookup(ctx, m.Sender))
		line.ResponseTo = lineNumber
		if err := p.PrintJSONLine(line); err != nil {
			return count, err
		}
		count++
	}
	return count, nil
}

// reply sends data as the response to the received request that in.ReplyTo identifies. It returns the request's room.
func (p *pipe) reply(ctx context.Context, in pipeLine, data []byte) (bus.RoomID, error) {
	request, ok := p.receivedRequests.get(in.ReplyTo)
	switch {
	case !ok:
		return in.Room, bus.E(bus.NotFound, "this pipe has received no request %d, or too long ago", in.ReplyTo)
	case in.Room != "" && in.Room != request.Room:
		return in.Room, bus.E(bus.Invalid, "request %d came from room %s, so its response must go there", in.ReplyTo, request.Room)
	}

	ctx, cancel := p.WithTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	r, err := p.conn.Room(ctx, request.Room)
	if err != nil {
		return request.Room, err
	}
	return request.Room, respond(ctx, r, request, data, in.Failure)
}

// roomTopic is a topic of one room.
type roomTopic struct {
	room  bus.RoomID
	topic string
}

// expectReplies registers the reply topic of out, so that the pipe prints the replies to it. It does nothing unless out
// carries requestHeader.
func (p *pipe) expectReplies(room bus.RoomID, out client.OutgoingMessage) {
	if id := out.Header.Get(requestHeader); id != "" {
		p.replyTopics.put(roomTopic{room, "_re." + p.conn.Key().NKey() + "." + id}, true)
	}
}

// shouldPrint reports whether the pipe prints a message of a room. It skips replies to requests that this pipe didn't
// send.
func (p *pipe) shouldPrint(m client.Message) bool {
	if client.TopicMatches("", m.Topic) { // the empty filter matches ordinary topics, but not replies
		return true
	}
	_, expected := p.replyTopics.get(roomTopic{m.Room, m.Topic})
	return expected
}
