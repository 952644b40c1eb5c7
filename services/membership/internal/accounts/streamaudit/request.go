package streamaudit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// callerHeader begins the line that the server appends to the header of each JetStream call (nats-server client.go,
// processServiceImport).
const callerHeader = "Nats-Request-Info: "

const (
	maxStreamName = 255 // bytes; nats-server refuses longer names
	maxClientName = 40
)

// caller identifies who made a request, according to the server.
type caller struct {
	account bus.AppAccount // empty if it isn't an application account
	nkey    string         // empty if the server itself forwarded the message, as for a stream's republish
	token   string         // ID of the session's login token
	node    string         // the node whose server received the request
	address string
	client  string // the name that the client gives itself
}

// The actions of the requests that get no audit entry.
const (
	createStream   = "create stream"
	restoreStream  = "restore stream"
	createConsumer = "create consumer"
)

// actionByPrefix maps the beginning of a request's subject to its action. The stream's name follows, and then any
// consumer's.
var actionByPrefix = map[string]string{
	deletePrefix: bus.AuditStreamDelete, purgePrefix: bus.AuditStreamPurge,
	callPrefix + "STREAM.UPDATE.": bus.AuditStreamUpdate, callPrefix + "CONSUMER.DELETE.": bus.AuditStreamConsumerDelete,
	callPrefix + "STREAM.CREATE.": createStream, callPrefix + "STREAM.RESTORE.": restoreStream,
	callPrefix + "CONSUMER.CREATE.": createConsumer, callPrefix + "CONSUMER.DURABLE.CREATE.": createConsumer,
}

// request is one JetStream call about a stream or one of its consumers.
type request struct {
	caller
	action    string // one of those in actionByPrefix
	isPartial bool   // a purge with a filter or a limit
	stream    string
	consumer  string
	changes   string // what an update changes; set by knownState.observe
}

// requestParser parses requests. It caches the last caller, because a flood repeats it. It isn't safe for concurrent
// use.
type requestParser struct {
	lastLine   []byte
	lastCaller caller
}

// parse returns the request in m. It returns false if the request wasn't made in an application account.
func (p *requestParser) parse(m message) (request, bool) {
	// Only the last header line comes from the server and can be trusted. Its JSON has no line feed, and the server
	// ignores a call whose header ends differently.
	header := bytes.TrimSuffix(m.headerTail, []byte("\r\n\r\n"))
	line := header[bytes.LastIndexByte(header, '\n')+1:]

	// Consecutive requests often come from the same client, so reuse the last result.
	if !bytes.Equal(line, p.lastLine) {
		p.lastLine = append(p.lastLine[:0], line...)
		p.lastCaller = parseCaller(line)
	}
	if p.lastCaller.account == "" {
		return request{}, false
	}

	for prefix, action := range actionByPrefix {
		names, hasPrefix := bytes.CutPrefix(m.subject, []byte(prefix))
		if !hasPrefix {
			continue
		}
		stream, rest, _ := bytes.Cut(names, []byte("."))
		consumer, _, _ := bytes.Cut(rest, []byte(".")) // a filter may follow
		return request{
			caller: p.lastCaller, action: action, isPartial: action == bus.AuditStreamPurge && hasPurgeOptions(m.body),
			stream: string(stream[:min(len(stream), maxStreamName)]), consumer: string(consumer[:min(len(consumer), maxStreamName)]),
		}, true
	}
	return request{}, false
}

// parseCaller decodes the Nats-Request-Info header line, in which the server identifies the client behind a JetStream
// call. It returns the zero value if the line is anything else.
func parseCaller(line []byte) caller {
	var info struct { // nats-server events.go, ClientInfo
		Account string          `json:"acc"`
		User    string          `json:"user"`
		Server  string          `json:"server"`
		Host    string          `json:"host"`
		Name    string          `json:"name"`
		Tags    json.RawMessage `json:"tags"`
	}
	text, isCaller := bytes.CutPrefix(line, []byte(callerHeader))
	if !isCaller || json.Unmarshal(text, &info) != nil {
		return caller{}
	}

	// The connection's tags say which login token it used, if any. The other arguments of ReadSession don't affect
	// that.
	c := caller{node: info.Server, address: info.Host, token: access.ReadSession(info.Tags, time.Time{}, false /* isSuspended */).Login.Token}
	if account, isApp := bus.AppAccountOf(info.Account); isApp {
		c.account = account
	}
	if key, err := bus.ParseUserKey(info.User); err == nil {
		c.nkey = key.NKey()
	}
	c.client = bus.Truncate(bus.RedactSecrets(info.Name), maxClientName)
	return c
}

// hasPurgeOptions reports whether a purge request asks to keep some messages. An unreadable body counts as a full
// purge.
func hasPurgeOptions(body []byte) bool {
	var options struct {
		Filter    string `json:"filter"`
		Seq, Keep uint64
	}
	if len(body) == 0 || json.Unmarshal(body, &options) != nil {
		return false
	}
	return (options.Filter != "" && options.Filter != ">") || options.Seq > 0 || options.Keep > 0
}

// entry returns the audit entry for r. repetitions is the number of repeats that the entry summarizes, or 0 for the
// first request.
func (r request) entry(at time.Time, repetitions int) bus.AuditEntry {
	details := []string{"account " + string(r.account)}
	if repetitions > 0 {
		details = append(details, fmt.Sprintf("%d more within %s", repetitions, foldWindow))
	}
	if r.isPartial {
		details = append(details, "with a filter or limit")
	}
	if r.stream == "" {
		details = append(details, "too many streams to name")
	} else {
		details = append(details, "stream "+r.stream)
	}
	if r.consumer != "" {
		details = append(details, "consumer "+r.consumer)
	}
	if r.changes != "" {
		details = append(details, r.changes)
	}
	if r.token != "" {
		details = append(details, "token "+r.token)
	}
	if r.client != "" {
		details = append(details, fmt.Sprintf("client %q", r.client))
	}

	return bus.AuditEntry{
		At: at, Kind: bus.AuditAttempt, Action: r.action, Actor: r.nkey, From: r.address, Account: r.account, Stream: r.stream,
		Detail: strings.Join(details, ", "),
	}
}
