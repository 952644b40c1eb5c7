package recorder

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
)

const (
	// maxSequenceDigits is the length of the largest sequence number that the server parses.
	maxSequenceDigits = 19
	// maxFilterTokens counts the sender and the tokens of the longest topic.
	maxFilterTokens = 1 + wildcard.MaxTopicTokens
)

// serverHeaderPrefix begins the names of the headers that nats-server executes.
const serverHeaderPrefix = "nats-"

// storedHeaders returns the headers with which a sender's message is written to a room's stream. in holds the headers
// that the sender set. JetStream acts on headers, so only allowed ones are copied: unibus's own, those that
// protocol.IsKeptHeader accepts, and expected-sequence conditions.
func storedHeaders(room bus.RoomID, sender bus.UserKey, in nats.Header) (nats.Header, error) {
	out := nats.Header{}
	var otherNames []string
	for name, values := range in {
		if strings.HasPrefix(name, bus.HeaderPrefix) {
			out[name] = values
		} else {
			otherNames = append(otherNames, name)
		}
	}
	if err := bus.CheckHeaders(out); err != nil {
		return nil, err
	}

	slices.Sort(otherNames) // so that a retry has the same result

	// Keep the conditions apart until the end, so that bus.CheckHeaders doesn't see them.
	var conditions nats.Header
	for _, name := range otherNames {
		switch {
		case protocol.IsKeptHeader(name):
			// Libraries add these headers automatically, so drop a malformed one instead of rejecting the message.
			out[name] = in[name]
			if bus.CheckHeaders(out) != nil {
				delete(out, name)
			}
		case strings.HasPrefix(strings.ToLower(name), serverHeaderPrefix):
			isCondition, err := checkServerHeader(room, name, in)
			if err != nil {
				return nil, err
			}
			if isCondition && conditions == nil {
				conditions = nats.Header{}
			}
			if isCondition {
				conditions[name] = in[name]
			}
		}
	}
	maps.Copy(out, conditions)

	// Prefix the message ID with the sender's key, so that another user can't make the message look like a duplicate.
	id, err := messageID(in)
	if id != "" {
		out.Set(nats.MsgIdHdr, sender.NKey()+":"+id)
	}
	return out, err
}

// messageID returns the deduplication ID that the sender set in the unibus header or in Nats-Msg-Id, or "" if there is
// none.
func messageID(in nats.Header) (string, error) {
	if id := in.Get(protocol.MessageIDHeader); id != "" {
		return bus.ParseMessageID(id)
	}

	// Standard NATS clients may use any text of any length, so replace an invalid ID with its hash.
	id := in.Get(nats.MsgIdHdr)
	if _, err := bus.ParseMessageID(id); err != nil && id != "" {
		sum := sha256.Sum256([]byte(id))
		id = "sha256=" + hex.EncodeToString(sum[:16]) // a valid ID never contains "=", so this can't collide with one
	}
	return id, nil
}

var errWrongStream = bus.E(bus.Invalid, "expected stream does not match")

// checkServerHeader validates one header of a user's message whose name begins with "Nats-". isCondition reports that
// it is an expected-sequence header, which must be passed on to JetStream. Unsupported headers cause an error, because
// the sender relies on their effect.
func checkServerHeader(room bus.RoomID, name string, in nats.Header) (isCondition bool, err error) {
	value := in.Get(name)
	hasOneValue := len(in[name]) == 1
	switch name {
	case nats.MsgIdHdr:
		return false, nil
	case jetstream.ExpectedStreamHeader:
		if value != protocol.RoomStream(room) {
			return false, errWrongStream
		}
		return false, nil
	case jetstream.ExpectedLastSeqHeader, jetstream.ExpectedLastSubjSeqHeader:
		_, err := strconv.ParseUint(value, 10, 63)
		if !hasOneValue || err != nil || len(value) > maxSequenceDigits {
			return false, bus.E(bus.Invalid, "the header %s must be a single sequence number", name)
		}
	case jetstream.ExpectedLastSubjSeqSubjHeader:
		if !hasOneValue || !isStoreFilter(room, value) || in.Get(jetstream.ExpectedLastSubjSeqHeader) == "" {
			return false, bus.E(bus.Invalid, "the header %s needs a subject such as store.%s.*.TOPIC, and the header %s",
				name, room, jetstream.ExpectedLastSubjSeqHeader)
		}
	default:
		return false, bus.E(bus.Invalid, "the header %.64q is not supported in rooms", name)
	}

	return true, nil
}

// isStoreFilter reports whether s is a valid subject filter over room's stored messages, of the form
// store.<room>.<sender>.<topic> with optional wildcards.
func isStoreFilter(room bus.RoomID, s string) bool {
	rest, ok := strings.CutPrefix(s, strings.TrimSuffix(protocol.StoreSubscribe(room), ">"))
	return ok && wildcard.IsValid(rest, wildcard.IsTopicToken) && strings.Count(rest, ".") < maxFilterTokens
}

// publicHeaders returns the headers of a stored message that readers get, sorted by name.
func publicHeaders(h nats.Header) []bus.MessageHeader {
	out := []bus.MessageHeader{}
	for name, values := range h {
		if protocol.IsKeptHeader(name) && len(values) > 0 {
			out = append(out, bus.MessageHeader{Name: name, Value: values[0]})
		}
	}
	slices.SortFunc(out, func(a, b bus.MessageHeader) int { return strings.Compare(a.Name, b.Name) })
	return out
}
