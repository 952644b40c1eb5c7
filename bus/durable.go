package bus

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// These are the headers of messages between a sender, the recorder and the subscribers
// of a durable room.

// HeaderPrefix is the name prefix of the message headers that a durable room stores. Only a few other headers are stored,
// because nats-server could interpret them as commands: see IsKeptHeader.
const HeaderPrefix = "Unibus-"

const (
	// OriginalHeader marks a message whose text a webhook rendered from a posted document. The payload contains the
	// rendered text, a separator byte and the document. The value is the byte offset of the document in the payload.
	OriginalHeader = HeaderPrefix + "Original"
)

// MaxHeaders and MaxHeaderBytes limit the headers that a sender may give to a message of
// a durable room.
const MaxHeaders, MaxHeaderBytes = 16, 4 << 10

// CheckHeaders validates the headers of a message for a durable room. It returns an Invalid error if they are malformed,
// too many or too large.
func CheckHeaders(headers map[string][]string) error {
	size := 0
	for name, values := range headers {
		if len(values) != 1 || len(name) > 64 || !isAlphanumericOr(name, "-") || !isPrintableASCII(values[0]) {
			return E(Invalid, "a header must have a name of a-z A-Z 0-9 - and one line of printable ASCII")
		}
		size += len(name) + len(values[0])
	}
	if len(headers) > MaxHeaders || size > MaxHeaderBytes {
		return E(Invalid, "a message may have at most %d headers, of %d bytes in total", MaxHeaders, MaxHeaderBytes)
	}
	return nil
}

func isPrintableASCII(s string) bool {
	return !strings.ContainsFunc(s, func(c rune) bool { return c < ' ' || c > '~' })
}

// SplitOriginal splits a webhook message's payload into the rendered text and the original document. header is the value
// of OriginalHeader. If it is not a valid offset, text is the whole payload and original is nil.
func SplitOriginal(header string, data []byte) (text, original []byte) {
	at, err := strconv.Atoi(header)
	if err != nil || at < 1 || at > len(data) {
		return data, nil
	}
	return data[:at-1], data[at:]
}

// DuplicateWindow is the time for which a stream remembers the ids of messages.
const DuplicateWindow = 2 * time.Minute

// StoredMessage is one message of a durable room, as the API returns it.
type StoredMessage struct {
	Seq     uint64          `json:"seq" doc:"The message's sequence number, or 0 if the room doesn't store messages."`
	Time    time.Time       `json:"time" doc:"When the message was stored or, if the room doesn't store messages, received."`
	Sender  UserKey         `json:"sign_pub" doc:"The sender's public key, in hex."`
	NKey    string          `json:"nkey" doc:"The sender's public key, as an nkey."`
	Topic   string          `json:"topic"`
	Headers []MessageHeader `json:"headers"` // sorted by name
	Data    []byte          `json:"data" doc:"The payload, encoded as base64."`
}

// MessageHeader is one of a message's stored headers: see IsKeptHeader.
type MessageHeader struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// ReceivedMessage is a room message in the format that applications receive when they read a room as JSON lines.
type ReceivedMessage struct {
	Room   RoomID   `json:"room"`
	Handle Handle   `json:"handle" doc:"The sender's username, or empty if the sender isn't a member."`
	Hook   HookName `json:"hook,omitempty" doc:"The webhook that sent the message, if any."`
	StoredMessage
	Text     *string         `json:"text,omitempty" doc:"The payload as a string, if it is valid UTF-8. For a webhook message, this is only the readable text."`
	Original json.RawMessage `json:"original,omitempty" doc:"The JSON document that was posted to the webhook."`
	Next     uint64          `json:"next,omitempty" doc:"The position to resume reading from, as in --from NEXT."`
}

// ToReceived converts a stored message to the format in which applications receive it. by and hook identify the sender,
// and next is the cursor for resuming after this message.
func (m StoredMessage) ToReceived(room RoomID, by Handle, hook HookName, next uint64) ReceivedMessage {
	received := ReceivedMessage{Room: room, Handle: by, Hook: hook, StoredMessage: m, Next: next}

	// A webhook's payload can hold both rendered text and the original JSON document. OriginalHeader says where to
	// split it.
	originalOffset := ""
	if i := slices.IndexFunc(m.Headers, func(h MessageHeader) bool { return h.Name == OriginalHeader }); i >= 0 {
		originalOffset = m.Headers[i].Value
	}
	text, original := SplitOriginal(originalOffset, m.Data)

	if utf8.Valid(m.Data) {
		payloadText := string(text)
		received.Text = &payloadText
	}
	if json.Valid(original) {
		received.Original = original
	}
	return received
}

// Retention limits what a durable room stores. When a limit is reached, the room deletes its oldest messages. A zero
// MaxBytes or MinAgeSeconds selects the default; in the other fields, zero means no limit.
//
// MinAgeSeconds keeps a flood from evicting recent messages: if MaxBytes is reached and all messages are younger than
// that, the room rejects new messages instead. MaxMessages deletes messages of any age.
type Retention struct {
	MinAgeSeconds int64 `json:"min_age_seconds,omitempty" doc:"Protects recent messages when the room is full (max_bytes). If making space would delete messages younger than this, new messages are rejected instead. 0 selects the default."`
	MaxAgeSeconds int64 `json:"max_age_seconds" doc:"Messages older than this are deleted. 0 means no limit."`
	MaxBytes      int64 `json:"max_bytes" doc:"The most space that the room's messages can use on each node. 0 selects the default."`
	MaxMessages   int64 `json:"max_messages" doc:"The most messages that the room keeps, regardless of their age. 0 means no limit."`

	// ArchivedSeconds is how long messages and files are kept after the room is archived. 0 keeps them until somebody
	// purges them.
	ArchivedSeconds int64 `json:"archived_seconds,omitempty" doc:"How long messages and files are kept after the room is archived. 0 keeps them until someone deletes them."`

	// State makes the room a state room, which keeps only the newest message for each sender and topic. Such a room
	// deletes no other messages, and rejects writes when it is full. State is set when the room is created, and never
	// changes.
	State bool `json:"state,omitempty" doc:"If true, the room keeps only the newest message for each sender and topic, and rejects writes when it is full. This can only be set when the room is created."`

	// Jobs makes the room a job room, which never drops an unfinished job. It removes a job when every queue that takes
	// it has finished it, and rejects new messages when it is full. A durable room can become a job room, and cannot
	// change back.
	Jobs bool `json:"jobs,omitempty" doc:"If true, the room keeps each message until all its work queues have processed it. When full, it rejects new messages instead of deleting old ones. This can't be turned off again."`
}

// The bounds of a Retention.
const (
	DefaultRoomBytes = 32 << 20
	DefaultMinAge    = int64(10 * time.Minute / time.Second)
	minRoomBytes     = 1 << 20
	maxRoomBytes     = 4 << 30
	minRoomAge       = int64(DuplicateWindow / time.Second)
	maxRoomDays      = 10 * 366
	maxRoomAge       = maxRoomDays * 24 * 3600
	maxRoomMessages  = 1 << 40
)

// Validate returns an Invalid error if a limit is out of range, or isn't allowed in a job room or state room. The error
// describes the limit in words, because the API, the flags and access files each spell its name differently.
func (r Retention) Validate() error {
	switch {
	case r.MaxAgeSeconds != 0 && (r.MaxAgeSeconds < minRoomAge || r.MaxAgeSeconds > maxRoomAge):
		return E(Invalid, "the maximum age of messages must be from %d seconds to %d days, or 0 for no limit", minRoomAge, maxRoomDays)
	case r.MinAgeSeconds < 0 || r.MinAgeSeconds > maxRoomAge:
		return E(Invalid, "the minimum age of messages must be from 0 to %d days", maxRoomDays)
	case r.MaxBytes != 0 && (r.MaxBytes < minRoomBytes || r.MaxBytes > maxRoomBytes):
		return E(Invalid, "the maximum size of a room must be from %d MiB to %d GiB, or 0 for the default",
			minRoomBytes>>20, maxRoomBytes>>30)
	case r.ArchivedSeconds < 0 || r.ArchivedSeconds > maxRoomAge:
		return E(Invalid, "the time until an archived room is purged must be at most %d days, or 0 for never", maxRoomDays)
	case r.MaxMessages < 0 || r.MaxMessages > maxRoomMessages:
		return E(Invalid, "the maximum number of messages must be at most %d, or 0 for no limit", int64(maxRoomMessages))
	}
	if err := r.checkJobs(); err != nil {
		return err
	}
	return r.checkState()
}

// WithDefaults returns the retention with the defaults filled in.
func (r Retention) WithDefaults() Retention {
	r.MaxBytes = cmp.Or(r.MaxBytes, DefaultRoomBytes)
	r.MinAgeSeconds = cmp.Or(r.MinAgeSeconds, DefaultMinAge)
	return r
}

// ParseMessageID validates a message ID, which must have 1 to 64 characters: ASCII letters, digits and "_-.:".
func ParseMessageID(s string) (string, error) {
	if s == "" || len(s) > 64 || !isAlphanumericOr(s, "_-.:") {
		return "", E(Invalid, "message id %s is refused: an id is 1 to 64 of a-z A-Z 0-9 _ - . : :", QuoteInput(s))
	}
	return s, nil
}
