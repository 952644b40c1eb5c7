package messaging

import (
	"encoding/json"
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
)

// maxExportedLine fits the largest message as history --json prints it: as base64, and as text with every character escaped.
const maxExportedLine = maxJSONLine + 2*MaxMessageSize

// exportedLine has the fields of a bus.ReceivedMessage that are needed to publish it again. The other fields, including any of
// later releases, describe only the message's first publication.
type exportedLine struct {
	Seq     uint64              `json:"seq"`
	NKey    string              `json:"nkey"`
	Topic   string              `json:"topic"`
	Data    nonNull[[]byte]     `json:"data"`
	Text    nonNull[string]     `json:"text"`
	ID      string              `json:"id"` // a filter may have added it
	Headers []bus.MessageHeader `json:"headers"`
}

// isExported reports whether line is a message as history --json and sub --json print it.
func isExported(line string) bool {
	var fields struct {
		Seq  *uint64 `json:"seq"`
		NKey *string `json:"nkey"`
	}
	return json.Unmarshal([]byte(line), &fields) == nil && fields.Seq != nil && fields.NKey != nil
}

// parseExported parses a line from history --json or sub --json, and returns a new message with the same topic, payload
// and headers. For a dead letter (the record of a failed queue job), it returns the original job.
func parseExported(line string) (out client.OutgoingMessage, err error) {
	var in exportedLine
	invalid := func(cause error) error {
		return bus.E(bus.Invalid, "message %d on stdin cannot be published again: %w", in.Seq, cause)
	}

	if err := json.Unmarshal([]byte(line), &in); err != nil {
		return out, invalid(err)
	}
	out, err = in.toOutgoing()
	if err != nil {
		return out, invalid(err)
	}
	if !utf8.ValidString(line) {
		return out, invalid(errors.New("the line is not in UTF-8"))
	}
	return out, nil
}

// toOutgoing converts an exported message to one that can be published again. A dead letter, which records a failed
// queue job, is converted back to that job.
func (l *exportedLine) toOutgoing() (client.OutgoingMessage, error) {
	header := nats.Header{}
	for _, h := range l.Headers {
		header.Set(h.Name, h.Value)
	}
	out := client.OutgoingMessage{Topic: l.Topic, Data: l.Data.value, ID: l.ID, Header: header}

	// The payload may be given in the JSON field text, in data, or in both if they agree. In a webhook's message, data
	// holds the text followed by the original document.
	text, _ := bus.SplitOriginal(header.Get(bus.OriginalHeader), l.Data.value)
	switch {
	case !l.Data.present && !l.Text.present:
		return out, errors.New("the message has no body: its JSON object has neither text nor data as a field")
	case !l.Data.present:
		out.Data = []byte(l.Text.value)
		header.Del(bus.OriginalHeader) // that header describes a webhook's original document, which only data contains
	case l.Text.present && l.Text.value != string(text):
		return out, errors.New("the JSON fields text and data differ; keep the one you edited, and remove the other")
	}
	// Remove the headers that belong to the original delivery. With the same message ID, the room could drop the new
	// message as a duplicate, and nobody waits for replies to it.
	for _, name := range []string{protocol.MessageIDHeader, protocol.OrderHeader, requestHeader} {
		header.Del(name)
	}

	// Only unibus itself, under its system key, publishes dead letters.
	isDeadLetter := l.NKey == bus.SystemKey().NKey() && header.Get(protocol.DeadLetterTopicHeader) != ""
	if !isDeadLetter {
		return out, nil
	}

	// Restore the job's topic, and remove the headers that describe its failure.
	if header.Get(protocol.DeadLetterOmittedHeader) == "payload" {
		return out, errors.New("this dead letter doesn't include the payload of the failed job")
	}
	if client.TopicMatches(bus.DeadLetterTopics("*"), out.Topic) { // otherwise the user has already changed the topic
		out.Topic = header.Get(protocol.DeadLetterTopicHeader)
	}
	for name := range header {
		if strings.HasPrefix(name, bus.HeaderPrefix+"Dead-") {
			delete(header, name)
		}
	}
	return out, nil
}
