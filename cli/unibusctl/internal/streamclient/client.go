package streamclient

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

const (
	requestTimeout  = 5 * time.Second
	maxSubjectBytes = 2048 // keeps a request within the server's limit of a line
)

// The calls that get one message: from the stream's leader, or from any replica.
const (
	LeaderGetPrefix = "$JS.API.STREAM.MSG.GET."
	DirectGetPrefix = "$JS.API.DIRECT.GET."
)

// Client sends requests about one stream. It is not safe for concurrent use.
type Client struct {
	Stream   string
	Request  func(ctx context.Context, subject string, data []byte) (*nats.Msg, error)
	Received int // bytes so far

	permissions bus.SubjectPermissions // checked first, because the server does not respond to a request that it refuses
}

// Message is a complete stored message.
type Message struct {
	Seq     uint64      `json:"seq"`
	Time    time.Time   `json:"time"`
	Subject string      `json:"subject"`
	Header  nats.Header `json:"headers,omitempty"`
	Data    []byte      `json:"data,omitempty"`
}

// IsName reports whether name is exactly one token of a subject, and so cannot change what a request asks for.
func IsName(name string) bool {
	return IsSubjectFilter(name) && !strings.ContainsAny(name, ".*>")
}

// IsSubjectFilter reports whether filter is a valid subject, with or without wildcards.
func IsSubjectFilter(filter string) bool {
	hasNoSpace := func(token string) bool { return !strings.ContainsAny(token, " \t\r\n\f") }
	return len(filter) <= maxSubjectBytes && wildcard.IsValid(filter, hasNoSpace)
}

func (c *Client) may(subject string) bool {
	return c.permissions.Decide(bus.SubjectUse{Publish: true, Subject: subject}).Allowed
}

func (c *Client) infoSubject() string   { return "$JS.API.STREAM.INFO." + c.Stream }
func (c *Client) leaderSubject() string { return LeaderGetPrefix + c.Stream }
func (c *Client) directSubject() string { return DirectGetPrefix + c.Stream }

// MayBrowse reports whether the grant can get a message by its sequence number.
func (c *Client) MayBrowse() bool { return c.may(c.leaderSubject()) || c.may(c.directSubject()) }

func (c *Client) checkPermission(subject string) error {
	if !c.may(subject) {
		return bus.E(bus.Forbidden, "your grant does not allow this: you need permission to publish to %s", subject)
	}
	return nil
}

func (c *Client) send(ctx context.Context, subject string, body any) (*nats.Msg, error) {
	if err := c.checkPermission(subject); err != nil {
		return nil, err
	}
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body) // text and numbers
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := c.Request(ctx, subject, data)
	isSilent := errors.Is(err, nats.ErrNoResponders) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case isSilent && strings.HasPrefix(subject, c.directSubject()):
		return nil, bus.E(bus.Unavailable, "your grant allows only direct gets (JetStream's Direct Get API), but stream %s does not "+
			"respond to them: check that the stream has allow_direct enabled", c.Stream)
	case err != nil:
		return nil, bus.E(bus.Unavailable, "stream %s does not respond: %w", c.Stream, err).WithHint("unibusctl cluster status")
	}
	c.Received += len(response.Data)
	return response, nil
}

// call sends a request whose response is JSON. It leaves into as it is if no message matches.
func (c *Client) call(ctx context.Context, subject string, body, into any) error {
	response, err := c.send(ctx, subject, body)
	if err != nil {
		return err
	}
	var outcome struct {
		Error *jsapi.Error `json:"error"`
	}
	if err := cmp.Or(json.Unmarshal(response.Data, &outcome), json.Unmarshal(response.Data, into)); err != nil {
		return bus.E(bus.Unavailable, "cannot parse the server's response for stream %s", c.Stream)
	}
	switch {
	case outcome.Error == nil, outcome.Error.ErrCode == jsapi.CodeMessageNotFound:
		return nil
	case outcome.Error.ErrCode == jsapi.CodeStreamNotFound:
		return bus.E(bus.NotFound, "there is no stream %s", c.Stream)
	case outcome.Error.ErrCode == jsapi.CodeConsumerNotFound:
		return bus.E(bus.NotFound, "stream %s has no such consumer", c.Stream).WithHint("unibusctl consumer list")
	}
	return bus.E(bus.Unavailable, "cannot read stream %s: %s", c.Stream, outcome.Error.Description)
}

// ReadState returns the stream's state, with the subjects that match filter unless that is empty. The server names at most 100,000.
func (c *Client) ReadState(ctx context.Context, filter string) (jsapi.StreamState, error) {
	var info struct {
		State jsapi.StreamState `json:"state"`
	}
	err := c.call(ctx, c.infoSubject(), map[string]string{"subjects_filter": filter}, &info)
	return info.State, err
}

// Query selects the newest message on LastOn, or the first one on NextOn starting at either the sequence number From or the time Since.
type Query struct {
	From   uint64    `json:"seq,omitempty"`
	Since  time.Time `json:"start_time,omitzero"`
	NextOn string    `json:"next_by_subj,omitempty"`
	LastOn string    `json:"last_by_subj,omitempty"`
}

// Get returns the message that q selects, or nil if there is none. It asks the leader if it may, because a replica can be behind.
func (c *Client) Get(ctx context.Context, q Query) (*Message, error) {
	if c.may(c.leaderSubject()) {
		return c.getFromLeader(ctx, q)
	}
	subject := c.directSubject()
	var body any = q
	isOneSubject := q.LastOn != "" && !strings.ContainsAny(q.LastOn, "*>")
	if isOneSubject && !c.may(subject) { // in this form a grant can name single keys
		subject += "." + q.LastOn
		body = nil
	}
	response, err := c.send(ctx, subject, body)
	if err != nil {
		return nil, err
	}
	return parseDirectResponse(response)
}

func (c *Client) getFromLeader(ctx context.Context, q Query) (*Message, error) {
	var response struct {
		Message *struct {
			Subject string    `json:"subject"`
			Seq     uint64    `json:"seq"`
			Header  []byte    `json:"hdrs"`
			Data    []byte    `json:"data"`
			Time    time.Time `json:"time"`
		} `json:"message"`
	}
	if err := c.call(ctx, c.leaderSubject(), q, &response); err != nil || response.Message == nil {
		return nil, err
	}
	m := response.Message
	var header nats.Header
	if len(m.Header) > 0 {
		var err error
		if header, err = nats.DecodeHeadersMsg(m.Header); err != nil { // the server stores whatever a client has sent
			header = nats.Header{"…": {"the headers are malformed"}}
		}
	}
	return &Message{m.Seq, m.Time, m.Subject, header, m.Data}, nil
}

// parseDirectResponse returns the message in the response to a direct get, or nil if there is none.
func parseDirectResponse(response *nats.Msg) (*Message, error) {
	header := response.Header
	// The server appends its headers to the stored ones, which may have the same names.
	takeLast := func(name string) string {
		values := header[name]
		if len(values) == 0 {
			return ""
		}
		header[name] = values[:len(values)-1]
		if len(values) == 1 {
			delete(header, name)
		}
		return values[len(values)-1]
	}
	seq, err := strconv.ParseUint(takeLast(nats.JSSequence), 10, 64)
	switch {
	case err != nil && header.Get("Status") == "404":
		return nil, nil
	case err != nil:
		return nil, bus.E(bus.Unavailable, "expected a message from the stream, but got the status %s", term.Quote(header.Get("Description")))
	}
	takeLast(nats.JSStream)
	at, _ := time.Parse(time.RFC3339Nano, takeLast(nats.JSTimeStamp)) // the message counts more than its time
	return &Message{seq, at, takeLast(nats.JSSubject), header, response.Data}, nil
}

// consumerConfig is the configuration in a server's response about a consumer.
type consumerConfig struct {
	jsapi.ConsumerConfig
	AckWait time.Duration `json:"ack_wait"`
}
