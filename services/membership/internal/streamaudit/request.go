package streamaudit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// callerHeader begins the line that the server appends to the header of each JetStream call (nats-server client.go,
// processServiceImport).
const callerHeader = "Nats-Request-Info: "

const (
	maxStreamName = 255 // bytes; nats-server refuses longer names
	maxClientName = 40
)

// caller is who has made a request, as the server says.
type caller struct {
	account bus.AppAccount // empty: no application account
	nkey    string         // empty if the server itself has passed the message on, as a stream that republishes does
	token   string         // ID of the session's login token
	node    string         // whose server has received the request
	address string
	client  string // the client has chosen this name
}

// request is one request to delete or purge a stream.
type request struct {
	caller
	action    string // bus.AuditStreamDelete or bus.AuditStreamPurge
	isPartial bool   // a purge with a filter or a limit
	stream    string
}

// requestParser reads requests. It remembers the last caller, because a flood repeats it. It is not safe for concurrent use.
type requestParser struct {
	lastLine   []byte
	lastCaller caller
}

// parse returns the request in m, and false if it is not one in an application account.
func (p *requestParser) parse(m message) (request, bool) {
	// Only the last line is the server's. Its JSON has no line feed, and the server ignores a call whose header ends otherwise.
	header := bytes.TrimSuffix(m.headerTail, []byte("\r\n\r\n"))
	line := header[bytes.LastIndexByte(header, '\n')+1:]
	if !bytes.Equal(line, p.lastLine) {
		p.lastLine = append(p.lastLine[:0], line...)
		p.lastCaller = parseCaller(line)
	}
	if p.lastCaller.account == "" {
		return request{}, false
	}
	r := request{caller: p.lastCaller, action: bus.AuditStreamDelete}
	name, isDelete := bytes.CutPrefix(m.subject, []byte(deletePrefix))
	if !isDelete {
		name = bytes.TrimPrefix(m.subject, []byte(purgePrefix))
		r.action = bus.AuditStreamPurge
		r.isPartial = hasPurgeOptions(m.body)
	}
	r.stream = string(name[:min(len(name), maxStreamName)])
	return r, true
}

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
	c := caller{node: info.Server, address: info.Host, token: access.ReadSession(info.Tags, time.Time{}, false).Login.Token}
	if account, isApp := bus.AppAccountOf(info.Account); isApp {
		c.account = account
	}
	if key, err := bus.ParseUserKey(info.User); err == nil {
		c.nkey = key.NKey()
	}
	c.client = bus.Truncate(bus.RedactSecrets(info.Name), maxClientName)
	return c
}

// hasPurgeOptions reports whether a purge asks to keep some messages. A body that cannot be read counts as a purge of everything.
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

// entry returns the audit entry of r. repetitions is the number of further requests that it stands for, or 0 for r itself.
func (r request) entry(at time.Time, repetitions int) bus.AuditEntry {
	words := []string{"account " + string(r.account)}
	if repetitions > 0 {
		words = append(words, fmt.Sprintf("%d more within %s", repetitions, foldWindow))
	}
	if r.isPartial {
		words = append(words, "with a filter or limit")
	}
	if r.stream == "" {
		words = append(words, "too many streams to name")
	} else {
		words = append(words, "stream "+r.stream)
	}
	if r.token != "" {
		words = append(words, "token "+r.token)
	}
	if r.client != "" {
		words = append(words, fmt.Sprintf("client %q", r.client))
	}
	return bus.AuditEntry{
		At: at, Kind: bus.AuditAttempt, Action: r.action, Actor: r.nkey, From: r.address, Account: r.account, Stream: r.stream,
		Detail: strings.Join(words, ", "),
	}
}
