package gateway

import (
	"bytes"
	"cmp"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
)

// This file parses what users send. It has no access to any state.

// maxBodyBytes limits the body of an API request.
const maxBodyBytes = 4 << 10

// operation is a call of the JetStream API that the gateway allows.
type operation uint8

const (
	opUnknown operation = iota
	opAccountInfo
	opStreamNames
	opStreamList
	opStreamInfo
	opMessageGet
	opDirectGet
	opConsumerCreate
	opConsumerInfo
	opConsumerDelete
	opConsumerNames
	opConsumerList
	opPull
	opAck
	numOperations
)

// String returns the label of the operation in metrics.
func (op operation) String() string {
	return [numOperations]string{
		"other", "account_info", "stream_names", "stream_list", "stream_info", "message_get", "direct_get",
		"consumer_create", "consumer_info", "consumer_delete", "consumer_names", "consumer_list", "pull", "ack",
	}[op]
}

// apiCall is a parsed API request. The gateway builds what it sends to the server from these fields alone.
type apiCall struct {
	op       operation
	room     bus.RoomID // empty for calls about the account, and for the list of streams
	consumer string     // the name that the client uses; empty if there is none, or if the gateway has to invent one

	list   listRequest
	info   streamInfoRequest
	get    getRequest
	create *createRequest

	listsShared bool // the response names shared consumers, which the last check before it is sent has to know
}

type listRequest struct {
	Offset  int    `json:"offset"`
	Subject string `json:"subject,omitempty"`
}

type streamInfoRequest struct {
	Offset         int    `json:"offset,omitempty"`
	DeletedDetails bool   `json:"deleted_details,omitempty"`
	SubjectsFilter string `json:"subjects_filter,omitempty"`
}

// getRequest is the body of a JetStream request for one stored message. It omits the batch fields, because the gateway
// could not check the messages of a batch individually.
type getRequest struct {
	Seq           uint64     `json:"seq,omitempty"`
	LastBySubject string     `json:"last_by_subj,omitempty"`
	NextBySubject string     `json:"next_by_subj,omitempty"`
	StartTime     *time.Time `json:"start_time,omitempty"`
}

type createRequest struct {
	Stream   string         `json:"stream_name"`
	Config   consumerConfig `json:"config"`
	Action   string         `json:"action,omitempty"`
	Pedantic bool           `json:"pedantic,omitempty"`
}

// pullPrefix begins the API subject of a pull.
const pullPrefix = "CONSUMER.MSG.NEXT."

// roomOperations maps the beginning of an API subject to its operation. The name of a stream follows.
var roomOperations = []struct {
	prefix string
	op     operation
}{
	{"STREAM.INFO.", opStreamInfo},
	{"STREAM.MSG.GET.", opMessageGet},
	{"DIRECT.GET.", opDirectGet},
	{"CONSUMER.CREATE.", opConsumerCreate},
	{"CONSUMER.DURABLE.CREATE.", opConsumerCreate},
	{"CONSUMER.INFO.", opConsumerInfo},
	{"CONSUMER.DELETE.", opConsumerDelete},
	{"CONSUMER.NAMES.", opConsumerNames},
	{"CONSUMER.LIST.", opConsumerList},
}

// splitAPISubject splits a subject of the form js.<U>.<node>.<API subject> into the user's nkey U and the JetStream API
// subject.
func splitAPISubject(subject string) (user, api string) {
	user, rest, _ := strings.Cut(strings.TrimPrefix(subject, "js."), ".")
	_, api, _ = strings.Cut(rest, ".")
	return user, api
}

// parseCall parses any JetStream API request other than a pull. api is the subject without the "$JS.API." prefix. On
// error, c.op is still set if the subject names a supported operation.
func parseCall(api string, body []byte) (c apiCall, err error) {
	switch api {
	case "INFO":
		return apiCall{op: opAccountInfo}, nil
	case "STREAM.NAMES", "STREAM.LIST":
		c.op = opStreamNames
		if api == "STREAM.LIST" {
			c.op = opStreamList
		}
		err = decodeBody(body, &c.list)
		return c, err
	}

	// All other supported calls name a stream.
	for _, candidate := range roomOperations {
		if rest, ok := strings.CutPrefix(api, candidate.prefix); ok {
			c.op = candidate.op
			streamName, argument, _ := strings.Cut(rest, ".")
			c.room = roomOfStream(streamName)
			if c.room == "" {
				return c, errNoStream
			}
			err = c.parseArguments(argument, body)
			return c, err
		}
	}

	rejection := forbidden("the JetStream call %.64q is not available in unibus; rooms are managed with unibusctl", api)
	if strings.HasPrefix(api, "STREAM.PURGE.") { // with the usual code, nats.go's older API would report "invalid purge request body"
		rejection.ErrCode = jsapi.CodePurgeFailed
	}
	return c, rejection
}

// parseArguments fills in c from the request's body and from argument, the part of the subject after the stream's name.
func (c *apiCall) parseArguments(argument string, body []byte) error {
	switch c.op {
	case opConsumerCreate:
		name, _, _ := strings.Cut(argument, ".") // a filter may follow, which the body has too
		return c.parseCreate(name, body)
	case opConsumerInfo, opConsumerDelete:
		c.consumer = argument
		return checkConsumerName(argument)
	case opDirectGet: // a get of the last message has its subject in the API subject, and no body
		if argument != "" {
			c.get.LastBySubject = argument
			return nil
		}
		return decodeBody(body, &c.get)
	}

	// The remaining calls take no argument in the subject.
	switch {
	case argument != "":
		return errNoStream
	case c.op == opStreamInfo:
		return decodeBody(body, &c.info)
	case c.op == opMessageGet:
		return decodeBody(body, &c.get)
	}
	return decodeBody(body, &c.list)
}

// parseCreate parses the body of a request to create a consumer into c, and sets c.consumer. name is the consumer's
// name in the subject, if any. All the names in the request must agree.
func (c *apiCall) parseCreate(name string, body []byte) error {
	c.create = new(createRequest)
	if err := decodeBody(body, c.create); err != nil {
		return err
	}

	config := &c.create.Config
	c.consumer = cmp.Or(name, config.Durable, config.Name)
	switch {
	case cmp.Or(config.Durable, c.consumer) != c.consumer, cmp.Or(config.Name, c.consumer) != c.consumer: // Durable and Name must each be empty or equal to c.consumer
		return badRequest("`name`, `durable_name` and the request subject refer to different consumers; use the same name in each")
	case c.create.Action != "" && c.create.Action != "create" && c.create.Action != "update":
		return badRequest("action must be create, update or empty")
	case c.consumer == "":
		return nil // the gateway will generate a name
	}
	return checkConsumerName(c.consumer)
}

// decodeBody decodes one JSON object and rejects unknown fields. The caller must re-encode the result instead of
// forwarding the original body. The server matches field names case-insensitively, so it could interpret the original
// differently.
func decodeBody(body []byte, into any) error {
	if len(body) > maxBodyBytes {
		return badRequest("the request has more than %d bytes", maxBodyBytes)
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}

	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return badRequest("the request is invalid, or not supported in unibus: %.200s", strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

// streamPrefix begins the name of a room's stream.
const streamPrefix = "ROOM_"

// roomOfStream returns the room of a stream, or "" for any other name.
func roomOfStream(name string) bus.RoomID {
	id, ok := strings.CutPrefix(name, streamPrefix)
	if !ok {
		return ""
	}
	room, _ := bus.ParseRoomID(id)
	return room
}

var errConsumerName = badRequest("the name of a consumer must be 1 to 64 characters of A-Z a-z 0-9 _ -, and begin with a letter or digit")

const maxConsumerNameLength = 64

// checkConsumerName returns an error unless name is 1 to 64 letters, digits, '_' or '-', starting with a letter or
// digit. This excludes every character that is special in a subject, a file name or a subject mapping.
func checkConsumerName(name string) error {
	if name == "" || len(name) > maxConsumerNameLength {
		return errConsumerName
	}
	for i := range len(name) {
		c := name[i]
		isAlphanumeric := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9')
		isSeparator := i > 0 && (c == '_' || c == '-')
		if !isAlphanumeric && !isSeparator {
			return errConsumerName
		}
	}
	return nil
}

// consumerName is the server-side name of a consumer, written <owner>~<name>. Including the owner lets a subject
// mapping turn the consumer's ack subject into one on which only the owner may publish.
type consumerName struct {
	owner string // an nkey; for a shared consumer, the room
	name  string // as clients see it
}

func (n consumerName) String() string { return n.owner + "~" + n.name }

func (n consumerName) isShared() bool { return isSharedName(n.name) }

func isSharedName(name string) bool { return strings.HasPrefix(name, protocol.SharedConsumerPrefix) }

// resolveConsumer converts the consumer name that a client used into the server-side name. The owner is the room for a
// shared consumer, and otherwise the user with the given nkey.
func resolveConsumer(nkey string, room bus.RoomID, name string) consumerName {
	if isSharedName(name) {
		return consumerName{string(room), name}
	}
	return consumerName{nkey, name}
}

// inboxPrefix begins the inbox of every user. The nkey follows.
const inboxPrefix = "_INBOX_"

// maxInboxSuffixLength limits the part of an inbox subject after the nkey.
const maxInboxSuffixLength = 128

// inboxOwner returns the nkey of the user whose inbox contains subject, or "" if subject is not a valid inbox subject.
// It applies the rules of protocol.IsOwnInbox without allocating.
func inboxOwner(subject string) string {
	rest, ok := strings.CutPrefix(subject, inboxPrefix)
	nkey, rest, _ := strings.Cut(rest, ".")
	hasEmptyToken := rest == "" || rest[0] == '.' || rest[len(rest)-1] == '.' || strings.Contains(rest, "..")
	if !ok || hasEmptyToken || len(rest) > maxInboxSuffixLength {
		return ""
	}

	for i := range len(rest) {
		if c := rest[i]; c <= ' ' || c > '~' || c == '*' || c == '>' {
			return ""
		}
	}
	return nkey
}

const (
	// maxPullExpiry limits how long a pull waits in the server.
	maxPullExpiry    = time.Minute
	minPullHeartbeat = 100 * time.Millisecond
)

type pullRequest struct {
	Batch     int64         `json:"batch"`
	MaxBytes  int64         `json:"max_bytes"`
	Expires   time.Duration `json:"expires"`
	Heartbeat time.Duration `json:"idle_heartbeat"`
	NoWait    bool          `json:"no_wait"`
}

var errPullBody = badRequest("the body of a pull must be empty, a number or a JSON object")

// parsePull parses a pull request for target, which has the form <stream>.<consumer>. It clamps an out-of-range expiry
// or heartbeat instead of returning an error, because the client of a rejected pull would only see a timeout.
func parsePull(target string, body []byte) (c apiCall, p pullRequest, err error) {
	streamName, name, _ := strings.Cut(target, ".")
	c = apiCall{op: opPull, room: roomOfStream(streamName), consumer: name}
	if c.room == "" {
		return c, p, errNoStream
	}
	if err := checkConsumerName(name); err != nil {
		return c, p, err
	}

	// The body is empty, a JSON object, or just the batch size.
	body = bytes.TrimSpace(body)
	switch {
	case len(body) > maxBodyBytes:
		err = errPullBody
	case len(body) == 0:
	case body[0] == '{':
		err = json.Unmarshal(body, &p)
	default:
		p.Batch, err = strconv.ParseInt(string(body), 10, 32)
	}
	if err != nil {
		return c, p, errPullBody
	}

	p.Batch = max(p.Batch, 1)
	p.MaxBytes = max(p.MaxBytes, 0)
	p.Expires = max(p.Expires, 0)
	if p.Expires > maxPullExpiry || (p.Expires == 0 && !p.NoWait) {
		p.Expires = maxPullExpiry
	}
	if p.Heartbeat != 0 {
		p.Heartbeat = min(max(p.Heartbeat, minPullHeartbeat), p.Expires/2)
	}
	return c, p, nil
}

// appendJSON appends the body of the pull for the server.
func (p pullRequest) appendJSON(b []byte) []byte {
	b = strconv.AppendInt(append(b, `{"batch":`...), p.Batch, 10)
	b = strconv.AppendInt(append(b, `,"max_bytes":`...), p.MaxBytes, 10)
	b = strconv.AppendInt(append(b, `,"expires":`...), int64(p.Expires), 10)
	b = strconv.AppendInt(append(b, `,"idle_heartbeat":`...), int64(p.Heartbeat), 10)
	b = strconv.AppendBool(append(b, `,"no_wait":`...), p.NoWait)
	return append(b, '}')
}

// ack is a parsed acknowledgement.
type ack struct {
	room     bus.RoomID
	consumer consumerName
	numbers  string // <deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>
}

// maxAckBytes limits the body of an ack, which may have a delay or a reason.
const maxAckBytes = 512

// parseAck parses an ack on reply.<owner>.<name>.ack.<node>.<stream>.<five numbers>, where owner and name identify the
// consumer. The owner is a user or a room, and the server has checked that the sender is that user or a writer in that
// room. Everything after the owner is chosen by the sender and is untrusted. ok is false if the subject or body isn't
// acceptable.
func parseAck(subject string, body []byte) (a ack, ok bool) {
	var streamName string
	rest := strings.TrimPrefix(subject, "reply.")
	a.consumer.owner, rest, _ = strings.Cut(rest, ".")
	a.consumer.name, rest, _ = strings.Cut(rest, ".")
	_, rest, _ = strings.Cut(strings.TrimPrefix(rest, "ack."), ".") // skip the node
	streamName, a.numbers, _ = strings.Cut(rest, ".")
	a.room = roomOfStream(streamName)

	if a.room == "" || checkConsumerName(a.consumer.name) != nil || !isAckNumbersSuffix(a.numbers) {
		return a, false
	}

	// A shared consumer belongs to its room. Otherwise a writer in one room could ack the messages of another.
	if a.consumer.isShared() && a.consumer.owner != string(a.room) {
		return a, false
	}
	return a, isAllowedAck(body)
}

// isAckNumbersSuffix reports whether s is five dot-separated decimal numbers, as at the end of an ack subject.
func isAckNumbersSuffix(s string) bool {
	const (
		ackNumbers = 5  // see ack.numbers
		maxDigits  = 20 // of a uint64
	)

	count := 0
	for number := range strings.SplitSeq(s, ".") {
		count++
		if number == "" || len(number) > maxDigits || strings.Trim(number, "0123456789") != "" {
			return false
		}
	}
	return count == ackNumbers
}

// isAllowedAck reports whether body is an ack, nak, term or in-progress acknowledgement. It rejects +NXT, which would
// pull messages to an arbitrary subject without the gateway's authorization.
func isAllowedAck(body []byte) bool {
	switch string(body) {
	case "", "+ACK", "+OK", "+WPI":
		return true
	}
	isNakOrTerm := bytes.HasPrefix(body, []byte("-NAK")) || bytes.HasPrefix(body, []byte("+TERM"))
	return isNakOrTerm && len(body) <= maxAckBytes
}
