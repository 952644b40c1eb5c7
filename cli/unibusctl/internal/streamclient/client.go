package ui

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
	streamRequestTimeout = 5 * time.Second
	maxSubjectBytes      = 2048 // keeps a request within the server's limit of a line
)

// The calls that get one message: from the stream's leader, or from any replica.
const (
	leaderGetPrefix = "$JS.API.STREAM.MSG.GET."
	directGetPrefix = "$JS.API.DIRECT.GET."
)

// streamReader reads one stream of an application account. It only asks for the stream's state and for single messages. It never
// creates a consumer, which a work queue would refuse, and which would change what an interest stream keeps.
type streamReader struct {
	stream      string
	permissions bus.SubjectPermissions // checked first, because the server does not respond to a request that it refuses
	request     func(ctx context.Context, subject string, data []byte) (*nats.Msg, error)
	received    int // bytes so far
}

// isStreamName reports whether name is exactly one token of a subject, and so cannot change what a request asks for.
func isStreamName(name string) bool {
	return isSubjectFilter(name) && !strings.ContainsAny(name, ".*>")
}

func isSubjectFilter(filter string) bool {
	hasNoSpace := func(token string) bool { return !strings.ContainsAny(token, " \t\r\n\f") }
	return len(filter) <= maxSubjectBytes && wildcard.IsValid(filter, hasNoSpace)
}

func (r *streamReader) may(subject string) bool {
	return r.permissions.Decide(bus.SubjectUse{Publish: true, Subject: subject}).Allowed
}

func (r *streamReader) infoSubject() string   { return "$JS.API.STREAM.INFO." + r.stream }
func (r *streamReader) leaderSubject() string { return leaderGetPrefix + r.stream }
func (r *streamReader) directSubject() string { return directGetPrefix + r.stream }

// mayBrowse reports whether the grant can get a message by its sequence number.
func (r *streamReader) mayBrowse() bool { return r.may(r.leaderSubject()) || r.may(r.directSubject()) }

func (r *streamReader) send(ctx context.Context, subject string, body any) (*nats.Msg, error) {
	if !r.may(subject) {
		return nil, bus.E(bus.Forbidden, "your grant does not allow this: you need permission to publish to %s", subject)
	}
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body) // text and numbers
	}
	ctx, cancel := context.WithTimeout(ctx, streamRequestTimeout)
	defer cancel()
	response, err := r.request(ctx, subject, data)
	isSilent := errors.Is(err, nats.ErrNoResponders) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case isSilent && strings.HasPrefix(subject, r.directSubject()):
		return nil, bus.E(bus.Unavailable, "your grant allows only direct gets, and stream %s does not respond to them: check that it "+
			"has allow_direct enabled", r.stream)
	case err != nil:
		return nil, bus.E(bus.Unavailable, "stream %s does not respond: %w", r.stream, err).WithHint("unibusctl cluster status")
	}
	r.received += len(response.Data)
	return response, nil
}

// call sends a request whose response is JSON. It leaves into as it is if no message matches.
func (r *streamReader) call(ctx context.Context, subject string, body, into any) error {
	response, err := r.send(ctx, subject, body)
	if err != nil {
		return err
	}
	var outcome struct {
		Error *jsapi.Error `json:"error"`
	}
	if err := cmp.Or(json.Unmarshal(response.Data, &outcome), json.Unmarshal(response.Data, into)); err != nil {
		return bus.E(bus.Unavailable, "cannot parse the server's response for stream %s", r.stream)
	}
	switch {
	case outcome.Error == nil, outcome.Error.ErrCode == jsapi.CodeMessageNotFound:
		return nil
	case outcome.Error.ErrCode == jsapi.CodeStreamNotFound:
		return bus.E(bus.NotFound, "there is no stream %s", r.stream)
	}
	return bus.E(bus.Unavailable, "cannot read stream %s: %s", r.stream, outcome.Error.Description)
}

// readState returns the stream's state, with the subjects that match filter unless that is empty. The server names at most 100,000.
func (r *streamReader) readState(ctx context.Context, filter string) (jsapi.StreamState, error) {
	var info struct {
		State jsapi.StreamState `json:"state"`
	}
	err := r.call(ctx, r.infoSubject(), map[string]string{"subjects_filter": filter}, &info)
	return info.State, err
}

// messageQuery selects the newest message on LastOn, or the first one on NextOn from the sequence number From on.
type messageQuery struct {
	From   uint64 `json:"seq,omitempty"`
	NextOn string `json:"next_by_subj,omitempty"`
	LastOn string `json:"last_by_subj,omitempty"`
}

// get returns the message that q selects, or nil if there is none. It asks the leader if it may, because a replica can be behind.
func (r *streamReader) get(ctx context.Context, q messageQuery) (*storedMessage, error) {
	if r.may(r.leaderSubject()) {
		return r.getFromLeader(ctx, q)
	}
	subject := r.directSubject()
	var body any = q
	isOneSubject := q.LastOn != "" && !strings.ContainsAny(q.LastOn, "*>")
	if isOneSubject && !r.may(subject) { // in this form a grant can name single keys
		subject += "." + q.LastOn
		body = nil
	}
	response, err := r.send(ctx, subject, body)
	if err != nil {
		return nil, err
	}
	return parseDirectResponse(response)
}

func (r *streamReader) getFromLeader(ctx context.Context, q messageQuery) (*storedMessage, error) {
	var response struct {
		Message *struct {
			Subject string    `json:"subject"`
			Seq     uint64    `json:"seq"`
			Header  []byte    `json:"hdrs"`
			Data    []byte    `json:"data"`
			Time    time.Time `json:"time"`
		} `json:"message"`
	}
	if err := r.call(ctx, r.leaderSubject(), q, &response); err != nil || response.Message == nil {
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
	return newStoredMessage(m.Seq, m.Time, m.Subject, header, m.Data), nil
}

// parseDirectResponse returns the message in the response to a direct get, or nil if there is none.
func parseDirectResponse(response *nats.Msg) (*storedMessage, error) {
	header := response.Header
	// The server appends its headers to the stored ones, which may have the same names.
	takeLast := func(name string) string {
		values := header[name]
		if len(values) == 0 {
			return ""
		}
		header[name] = values[:len(values)-1]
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
	return newStoredMessage(seq, at, takeLast(nats.JSSubject), header, response.Data), nil
}
