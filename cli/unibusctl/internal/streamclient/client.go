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
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/wording"
)

const (
	requestTimeout  = 5 * time.Second
	maxSubjectBytes = 2048 // keeps a request within the server's max_control_line
)

// The API subjects that get one message: from the stream's leader, or from any replica.
const (
	LeaderGetPrefix = "$JS.API.STREAM.MSG.GET."
	DirectGetPrefix = "$JS.API.DIRECT.GET."
)

// Client sends requests about one stream. It is not safe for concurrent use.
type Client struct {
	Stream   string
	Request  func(ctx context.Context, subject string, data []byte) (*nats.Msg, error)
	Received int // bytes so far

	permissions bus.SubjectPermissions // checked before each request, because the server doesn't respond to one that it rejects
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

func (c *Client) mayPublish(subject string) bool {
	return natsperm.Decide(c.permissions, bus.SubjectUse{Publish: true, Subject: subject}).Allowed
}

func (c *Client) infoSubject() string   { return "$JS.API.STREAM.INFO." + c.Stream }
func (c *Client) leaderSubject() string { return LeaderGetPrefix + c.Stream }
func (c *Client) directSubject() string { return DirectGetPrefix + c.Stream }

// MayBrowse reports whether the user's permissions allow getting a message by its sequence number.
func (c *Client) MayBrowse() bool {
	return c.mayPublish(c.leaderSubject()) || c.mayPublish(c.directSubject())
}

func (c *Client) checkPermission(subject string) error {
	if !c.mayPublish(subject) {
		return bus.E(bus.Forbidden, "your grant does not allow this: you need permission to publish to %s", subject)
	}
	return nil
}

// send sends a JetStream API request with body as JSON, or without a body if that is nil, and returns the response. It
// fails immediately if the user may not publish to subject.
func (c *Client) send(ctx context.Context, subject string, body any) (*nats.Msg, error) {
	if err := c.checkPermission(subject); err != nil {
		return nil, err
	}

	var data []byte
	if body != nil {
		data, _ = json.Marshal(body) // can't fail: the body has only strings, numbers and times
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := c.Request(ctx, subject, data)
	hasNoResponse := errors.Is(err, nats.ErrNoResponders) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case hasNoResponse && strings.HasPrefix(subject, c.directSubject()):
		return nil, bus.E(bus.Unavailable, "your grant allows only direct gets (JetStream's Direct Get API), but stream %s does not "+
			"respond to them: check that the stream has allow_direct enabled", c.Stream)
	case err != nil:
		return nil, bus.E(bus.Unavailable, "stream %s does not respond: %w", c.Stream, err).WithHint("unibusctl cluster status")
	}

	c.Received += len(response.Data)
	return response, nil
}

// call sends a JetStream API request, and decodes the JSON response into the value that into points to. It converts API
// errors, except that "no message found" is not an error, and leaves that value unset.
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

// ReadState returns the stream's state. Unless filter is empty, that includes the subjects that match it, of which the
// server lists at most 100,000.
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

// Get returns the message that q selects, or nil if there is none. It asks the stream's leader if the user may do so,
// because a direct get can be answered by a replica that is behind.
func (c *Client) Get(ctx context.Context, q Query) (*Message, error) {
	if c.mayPublish(c.leaderSubject()) {
		return c.getFromLeader(ctx, q)
	}

	subject := c.directSubject()
	var body any = q
	isOneSubject := q.LastOn != "" && !strings.ContainsAny(q.LastOn, "*>")

	// A direct get can also have the message's subject in the request subject, which lets a grant allow single keys.
	if isOneSubject && !c.mayPublish(subject) {
		subject += "." + q.LastOn
		body = nil
	}

	response, err := c.send(ctx, subject, body)
	if err != nil {
		return nil, err
	}
	return parseDirectResponse(response)
}

// getFromLeader asks the stream's leader for the message that q selects. It returns nil if there is none.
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
	// The server appends its headers to the stored ones, which may have the same names. So remove and return only the
	// last value.
	popHeader := func(name string) string {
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

	seq, err := strconv.ParseUint(popHeader(nats.JSSequence), 10, 64)
	switch {
	case err != nil && header.Get("Status") == "404":
		return nil, nil
	case err != nil:
		return nil, bus.E(bus.Unavailable, "expected a message from the stream, but got the status %s", wording.Quote(header.Get("Description")))
	}

	popHeader(nats.JSStream)
	timestamp, _ := time.Parse(time.RFC3339Nano, popHeader(nats.JSTimeStamp)) // the message is worth returning even without its time
	return &Message{seq, timestamp, popHeader(nats.JSSubject), header, response.Data}, nil
}

// consumerConfig is the configuration in a server's response about a consumer.
type consumerConfig struct {
	jsapi.ConsumerConfig
	AckWait time.Duration `json:"ack_wait"`
}
