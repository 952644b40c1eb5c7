package messaging

import (
	"encoding/json"
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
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
	var marks struct {
		Seq  *uint64 `json:"seq"`
		NKey *string `json:"nkey"`
	}
	return json.Unmarshal([]byte(line), &marks) == nil && marks.Seq != nil && marks.NKey != nil
}

// parseExported returns a new message with the topic, payload and headers of an exported one. For a dead letter it returns
// the job.
func parseExported(line string) (o client.OutgoingMessage, err error) {
	var in exportedLine
	if err = json.Unmarshal([]byte(line), &in); err == nil {
		o, err = in.toOutgoing()
	}
	if err == nil && !utf8.ValidString(line) {
		err = errors.New("the line is not in UTF-8")
	}
	if err != nil {
		return o, bus.E(bus.Invalid, "message %d on stdin cannot be published again: %w", in.Seq, err)
	}
	return o, nil
}

func (l *exportedLine) toOutgoing() (client.OutgoingMessage, error) {
	header := nats.Header{}
	for _, h := range l.Headers {
		header.Set(h.Name, h.Value)
	}
	o := client.OutgoingMessage{Topic: l.Topic, Data: l.Data.value, ID: l.ID, Header: header}
	text, _ := bus.SplitOriginal(header.Get(bus.OriginalHeader), l.Data.value)
	switch {
	case !l.Data.present && !l.Text.present:
		return o, errors.New("the message has no body: its JSON object has neither text nor data as a field")
	case !l.Data.present:
		o.Data = []byte(l.Text.value)
		header.Del(bus.OriginalHeader) // the document is a part of data
	case l.Text.present && l.Text.value != string(text):
		return o, errors.New("the JSON fields text and data differ; keep the one you edited, and remove the other")
	}
	// With the original's ID, the room could drop the new message as a duplicate. And nobody waits for
	// replies to the new message.
	for _, name := range []string{bus.MessageIDHeader, bus.OrderHeader, requestHeader} {
		header.Del(name)
	}
	isDeadLetter := l.NKey == bus.SystemKey().NKey() && header.Get(bus.DeadLetterTopicHeader) != ""
	if !isDeadLetter {
		return o, nil
	}
	if header.Get(bus.DeadLetterOmittedHeader) == "payload" {
		return o, errors.New("this dead letter doesn't include the payload of the failed job")
	}
	if client.TopicMatches(bus.DeadLetterTopics("*"), o.Topic) { // otherwise a filter has already changed the topic
		o.Topic = header.Get(bus.DeadLetterTopicHeader)
	}
	for name := range header {
		if strings.HasPrefix(name, bus.HeaderPrefix+"Dead-") {
			delete(header, name)
		}
	}
	return o, nil
}
