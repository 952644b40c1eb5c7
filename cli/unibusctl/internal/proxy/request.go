package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"unibus.internal/internal/natswire"
)

const (
	// maxRequestSize limits what the proxy reads as a whole. A larger request passes like any other message.
	maxRequestSize = 256 << 10
	// maxUpdateSize replaces it for stream updates if the proxy raises replicas. A larger update closes the connection.
	maxUpdateSize = 4 << 20
)

// request is a call of JetStream's API that declares a stream or a consumer.
type request struct {
	subject, reply string // reply is empty if no response can arrive
	stream         string
	isForConsumer  bool
	isUpdate       bool
	lineStart      string // the control line without its last field, the size
	headerSize     int
	payload        []byte // with headers, and the CRLF at its end
}

// parseRequest reads the control line of a message, after which payloadSize bytes follow. It leaves the payload to the caller.
func parseRequest(line []byte, payloadSize int) (r request, ok bool) {
	const prefix = "$JS.API."
	if !bytes.Contains(line, []byte(prefix)) {
		return r, false
	}
	fields := splitFields(line)
	var subjects []string
	switch count := len(fields); {
	case natswire.HasVerb(line, "PUB") && (count == 3 || count == 4):
		subjects = fields[1 : count-1]
	case natswire.HasVerb(line, "HPUB") && (count == 4 || count == 5):
		subjects = fields[1 : count-2]
		size, err := strconv.Atoi(fields[count-2])
		if err != nil || size < 0 || size > payloadSize-len("\r\n") {
			return r, false
		}
		r.headerSize = size
	default:
		return r, false
	}
	r.subject = subjects[0]
	if len(subjects) > 1 {
		r.reply = subjects[1]
	}
	r.lineStart = strings.Join(fields[:len(fields)-1], " ")
	for _, call := range []string{"STREAM.CREATE.", "STREAM.UPDATE.", "CONSUMER.CREATE.", "CONSUMER.DURABLE.CREATE."} {
		if names, found := strings.CutPrefix(r.subject, prefix+call); found {
			r.stream, _, _ = strings.Cut(names, ".")
			r.isForConsumer = strings.HasPrefix(call, "CONSUMER.")
			r.isUpdate = call == "STREAM.UPDATE."
			return r, true
		}
	}
	return r, false
}

// splitFields splits a control line as a node does, for which other white space is part of a subject.
func splitFields(line []byte) []string {
	return strings.FieldsFunc(string(line), func(c rune) bool { return c == ' ' || c == '\t' || c == '\r' || c == '\n' })
}

func (r request) body() []byte { return r.payload[r.headerSize : len(r.payload)-len("\r\n")] }

// formatWith returns the whole operation, with this body.
func (r request) formatWith(body []byte) []byte {
	return fmt.Appendf(nil, "%s %d\r\n%s%s\r\n", r.lineStart, r.headerSize+len(body), r.payload[:r.headerSize], body)
}

// object keeps the fields that it does not know, and numbers that do not fit a float.
type object map[string]json.RawMessage

// parseObject returns nil for anything but a JSON object.
func parseObject(data []byte) (o object) {
	if json.Unmarshal(data, &o) != nil {
		return nil
	}
	return o
}

func (o object) format() []byte {
	var data bytes.Buffer
	encoder := json.NewEncoder(&data)
	encoder.SetEscapeHTML(false) // each > of a subject would take six bytes
	_ = encoder.Encode(o)        // it was parsed from JSON
	return bytes.TrimSpace(data.Bytes())
}

// raiseReplicas asks for three replicas in the configuration of a stream that has one. It returns nil for any other.
func raiseReplicas(body []byte) []byte {
	config := parseObject(body)
	if config == nil || string(config["persist_mode"]) == `"async"` { // that mode excludes replicas
		return nil
	}
	switch string(config["num_replicas"]) {
	case "", "null", "0", "1":
		config["num_replicas"] = strconv.AppendInt(nil, RaisedReplicas, 10)
		return config.format()
	}
	return nil
}

// inheritReplicas lets a consumer with one replica have those of its stream. It returns nil for any other.
func inheritReplicas(body []byte) []byte {
	call := parseObject(body)
	config := parseObject(call["config"])
	if string(config["num_replicas"]) != "1" {
		return nil
	}
	delete(config, "num_replicas")
	call["config"] = config.format()
	return call.format()
}
