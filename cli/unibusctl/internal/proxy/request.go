package proxy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"unibus.internal/internal/natsd/natswire"
)

const (
	// maxRequestSize is the largest request that the proxy intercepts. A larger one is forwarded like any other
	// message.
	maxRequestSize = 256 << 10
	// maxStreamRequestSize is that limit for requests to create or update a stream if the proxy raises replicas. A
	// larger one closes the connection.
	maxStreamRequestSize = 4 << 20
)

// request is a JetStream API request that declares a stream or a consumer.
type request struct {
	subject, reply string // reply is empty if no response can arrive
	stream         string
	isForConsumer  bool
	isUpdate       bool
	lineStart      string // the control line without its last field, the size
	headerSize     int
	payload        []byte // with headers, and the CRLF at its end
}

// parseRequest parses a client's PUB or HPUB line, which payloadSize bytes follow. ok is true if it is a JetStream API
// request to create or update a stream, or to create a consumer. The caller must read the payload.
func parseRequest(line []byte, payloadSize int) (req request, ok bool) {
	const prefix = "$JS.API."
	if !bytes.Contains(line, []byte(prefix)) {
		return req, false
	}

	// The forms are "PUB subject [reply] size" and "HPUB subject [reply] header-size size".
	fields := splitFields(line)
	var subjects []string
	switch count := len(fields); {
	case natswire.HasVerb(line, "PUB") && (count == 3 || count == 4):
		subjects = fields[1 : count-1]
	case natswire.HasVerb(line, "HPUB") && (count == 4 || count == 5):
		subjects = fields[1 : count-2]
		size, err := strconv.Atoi(fields[count-2])
		if err != nil || size < 0 || size > payloadSize-len("\r\n") { // payloadSize includes the final CRLF
			return req, false
		}
		req.headerSize = size
	default:
		return req, false
	}

	req.subject = subjects[0]
	if len(subjects) > 1 {
		req.reply = subjects[1]
	}
	req.lineStart = strings.Join(fields[:len(fields)-1], " ") // without the size, which changes if the payload is rewritten

	for _, endpoint := range []string{"STREAM.CREATE.", "STREAM.UPDATE.", "CONSUMER.CREATE.", "CONSUMER.DURABLE.CREATE."} {
		if names, found := strings.CutPrefix(req.subject, prefix+endpoint); found {
			req.stream, _, _ = strings.Cut(names, ".")
			req.isForConsumer = strings.HasPrefix(endpoint, "CONSUMER.")
			req.isUpdate = endpoint == "STREAM.UPDATE."
			return req, true
		}
	}
	return req, false
}

// splitFields splits a protocol line as nats-server does, which treats other kinds of white space as part of a subject.
func splitFields(line []byte) []string {
	return strings.FieldsFunc(string(line), func(c rune) bool { return c == ' ' || c == '\t' || c == '\r' || c == '\n' })
}

func (r request) body() []byte { return r.payload[r.headerSize : len(r.payload)-len("\r\n")] }

// formatWith returns the complete operation, with body in place of the request's own.
func (r request) formatWith(body []byte) []byte {
	return fmt.Appendf(nil, "%s %d\r\n%s%s\r\n", r.lineStart, r.headerSize+len(body), r.payload[:r.headerSize], body)
}

// formatWithFields returns the complete operation, with these fields set in the request's body, which must be a JSON object.
func (r request) formatWithFields(fields jsonObject) []byte {
	config := parseObject(r.body())
	maps.Copy(config, fields)
	return r.formatWith(config.format())
}

// jsonObject is a JSON object that can be edited without losing unknown fields, or numbers that don't fit a float.
type jsonObject map[string]json.RawMessage

// parseObject returns nil for anything but a JSON object.
func parseObject(data []byte) (o jsonObject) {
	if json.Unmarshal(data, &o) != nil {
		return nil
	}
	return o
}

func (o jsonObject) format() []byte {
	var data bytes.Buffer
	encoder := json.NewEncoder(&data)
	encoder.SetEscapeHTML(false) // each > of a subject would take six bytes
	_ = encoder.Encode(o)        // can't fail: it was parsed from JSON
	return bytes.TrimSpace(data.Bytes())
}

// raiseReplicas returns the stream configuration in body with RaisedReplicas replicas instead of one. It returns nil if
// body isn't the configuration of a single-replica stream that can be raised.
func raiseReplicas(body []byte) []byte {
	config := parseObject(body)
	if config == nil || string(config["persist_mode"]) == `"async"` { // that mode requires a single replica
		return nil
	}
	switch string(config["num_replicas"]) {
	case "", "null", "0", "1":
		config["num_replicas"] = strconv.AppendInt(nil, RaisedReplicas, 10)
		return config.format()
	}
	return nil
}

// inheritReplicas returns the consumer request in body without its num_replicas of 1, so that the consumer gets its
// stream's replica count. It returns nil if body doesn't ask for one replica.
func inheritReplicas(body []byte) []byte {
	createRequest := parseObject(body)
	config := parseObject(createRequest["config"])
	if string(config["num_replicas"]) != "1" {
		return nil
	}
	delete(config, "num_replicas")
	createRequest["config"] = config.format()
	return createRequest.format()
}
