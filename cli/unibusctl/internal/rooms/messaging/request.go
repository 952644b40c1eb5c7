package messaging

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
)

const (
	// MaxRequestTimeout is the longest that a request can wait for responses, because the cluster stops forwarding them after
	// that time.
	MaxRequestTimeout     = time.Minute
	defaultRequestTimeout = 10 * time.Second
)

// RequestOptions describes one live request.
type RequestOptions struct {
	Room  bus.RoomID
	Topic string
	Data  []byte
	client.RequestOptions
}

// Request sends a live request, and prints the responses as they arrive. It returns an error if fewer than o.Max arrive
// in time, or if any of them reports a failure.
func (s *Session) Request(ctx context.Context, o RequestOptions) error {
	return s.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		names := newSyncMemberCache(s, r)
		waitCtx, cancel := s.WithTimeout(ctx, defaultRequestTimeout)
		defer cancel()

		count, failed := 0, 0
		var lastFailure error
		for m, err := range r.RequestMany(waitCtx, o.Topic, o.Data, o.RequestOptions) {
			if err != nil {
				return s.explainRequestError(ctx, o.Room, err)
			}
			if err := s.printResponse(ctx, m, names, o.Max == 1 /* payloadOnly */); err != nil {
				return err
			}

			count++
			if m.Err() != nil {
				failed++
				lastFailure = m.Err()
			}
		}
		return summarizeResponses(count, o.Max, failed, lastFailure)
	})
}

// explainRequestError adds advice to the error of a request that nobody answered. ctx is the command's context.
func (s *Session) explainRequestError(ctx context.Context, room bus.RoomID, err error) error {
	if errors.Is(err, client.ErrNoResponders) {
		return bus.E(bus.Unavailable, "%w", err).
			WithHint("check the topic, and that its responder is running. To see who is connected, as an owner: unibusctl room members %s --presence", room)
	}
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return bus.E(bus.Unavailable, "no response within %s: %w", bus.BriefDuration(cmp.Or(s.Invoked().Timeout, defaultRequestTimeout)), err).
			WithHint("if the responder is slow, wait longer with --timeout, up to 1m")
	}
	return err
}

// summarizeResponses returns an error if fewer than wanted responses arrived or any of them reported a failure.
// lastFailure is the error from the last failed response.
func summarizeResponses(count, wanted, failed int, lastFailure error) error {
	switch {
	case count < wanted:
		return bus.E(bus.Unavailable, "only %d of %d responses arrived in time", count, wanted).
			WithHint("if a responder is slow, wait longer with --timeout, up to 1m")
	case failed > 0 && wanted == 1:
		return bus.E(bus.Invalid, "%w", lastFailure)
	case failed > 0:
		return bus.E(bus.Invalid, "%d of %d responses report a failure", failed, count)
	}
	return nil
}

// printResponse prints a response to a request, preceded by its sender's name. With payloadOnly, it prints just the
// payload, for use in scripts. With --json, it always prints the whole response as one JSON line.
func (s *Session) printResponse(ctx context.Context, m client.Message, names *syncMemberCache, payloadOnly bool) error {
	switch {
	case s.Invoked().JSON:
		return s.PrintJSONLine(newLiveMessage(m, names.lookup(ctx, m.Sender)))
	case payloadOnly && s.IsPretty() && len(m.Data) > 0 && !bytes.HasSuffix(m.Data, []byte("\n")):
		return s.WriteDocument(append(m.Data, '\n')) // end the line on a terminal
	case payloadOnly:
		return s.WriteDocument(m.Data)
	}

	heading := "(unnamed)"
	text := strings.ToValidUTF8(string(m.Data), "\uFFFD")
	if m.Sender != (bus.UserKey{}) {
		heading = cmp.Or(names.lookup(ctx, m.Sender).DisplayName(), m.Sender.NKey())
	}
	if failure := new(client.ResponseError); errors.As(m.Err(), &failure) {
		heading = heading + " failed"
		text = failure.Error() + "\n" + text
	}
	return s.PrintMessage(heading+":", text)
}

// liveMessage is a live request or a response, as one line of JSON.
type liveMessage struct {
	Room    bus.RoomID          `json:"room"`
	Topic   string              `json:"topic"`
	Handle  bus.Handle          `json:"handle"`
	NKey    string              `json:"nkey" doc:"The responder's public key. Empty if the responder didn't identify itself."`
	Headers []bus.MessageHeader `json:"headers"`
	Data    []byte              `json:"data"`
	Text    *string             `json:"text,omitempty"`
	Failure *responseFailure    `json:"failure,omitempty" doc:"Present if the responder reported an error. The exit code is then 1."`

	// The following fields are set only by `room pipe`.
	Request    int `json:"request,omitempty" doc:"In room pipe, identifies an incoming request. Copy it into reply_to to answer."`
	ResponseTo int `json:"response_to,omitempty" doc:"In room pipe, the number of the input line that contained your request."`
}

// responseFailure is a failure that a responder reports.
type responseFailure struct {
	Code        int    `json:"code"`
	Description string `json:"description"`
}

// newLiveMessage converts a request or response to its JSON form. Text is set only if the payload is valid UTF-8.
func newLiveMessage(m client.Message, sender bus.MemberInfo) liveMessage {
	out := liveMessage{
		Room: m.Room, Topic: m.Topic, Handle: sender.Handle, Headers: []bus.MessageHeader{}, Data: append([]byte{}, m.Data...),
	}
	if m.Sender != (bus.UserKey{}) {
		out.NKey = m.Sender.NKey()
	}

	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		if name == protocol.ResponderHeader || name == protocol.MessageIDHeader {
			continue // bookkeeping headers aren't printed
		}
		for _, value := range m.Header[name] {
			out.Headers = append(out.Headers, bus.MessageHeader{Name: name, Value: value})
		}
	}

	if text := string(m.Data); utf8.ValidString(text) {
		out.Text = &text
	}
	if failure := new(client.ResponseError); errors.As(m.Err(), &failure) {
		out.Failure = &responseFailure{failure.Code, failure.Description}
	}
	return out
}

// syncMemberCache is a memberCache that is safe for concurrent use.
type syncMemberCache struct {
	mu    sync.Mutex
	cache memberCache
}

func newSyncMemberCache(s *Session, r *client.Room) *syncMemberCache {
	return &syncMemberCache{cache: memberCache{Session: s, room: r}}
}

// lookup returns the room member with key k. It returns the zero value for the zero key, which an anonymous response carries.
func (c *syncMemberCache) lookup(ctx context.Context, k bus.UserKey) bus.MemberInfo {
	if k == (bus.UserKey{}) {
		return bus.MemberInfo{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cache.lookupSender(ctx, k)
}

func (c *syncMemberCache) findName(ctx context.Context, k bus.UserKey) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cache.findName(ctx, k)
}
