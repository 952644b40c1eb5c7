package streamio

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file edits the message headers that the servers set or act on.

// sourceHeader is added to each message that a stream copies from a source. Its value consists of the words <origin>
// <sequence> <filter> <transform> <subject> <identity>, where the origin is the stream that the message came from.
const (
	sourceHeader      = "\r\nNats-Stream-Source: "
	sourceHeaderWords = 6
)

// sourceWords returns the space-separated words of a message's Nats-Stream-Source header. seq is the second word: the
// message's sequence in the stream that it was copied from. words is nil if the header is missing or malformed.
func sourceWords(header []byte) (words []string, seq uint64) {
	_, rest, isSourced := bytes.Cut(header, []byte(sourceHeader))
	if !isSourced {
		return nil, 0
	}

	value, _, _ := bytes.Cut(rest, []byte("\r\n"))
	words = strings.Split(string(value), " ")
	if len(words) < 2 {
		return nil, 0
	}
	seq, err := strconv.ParseUint(words[1], 10, 64)
	if err != nil {
		return nil, 0
	}
	return words, seq
}

// editSourceWords returns header with edit applied to the words of its Nats-Stream-Source value. If there is no such
// value, header is returned unchanged.
func editSourceWords(header []byte, edit func([]string) []string) []byte {
	words, _ := sourceWords(header)
	if words == nil {
		return header
	}
	oldLine := sourceHeader + strings.Join(words, " ")
	return bytes.Replace(header, []byte(oldLine), []byte(sourceHeader+strings.Join(edit(words), " ")), 1)
}

// WithoutSourceIdentity returns m without the last word of its Nats-Stream-Source header, which identifies the stream
// that m was copied from. The output for a given message must stay the same in future releases, because the digests in
// existing backups depend on it.
func WithoutSourceIdentity(m snapshot.Message) snapshot.Message {
	m.Header = editSourceWords(m.Header, func(words []string) []string {
		if len(words) != sourceHeaderWords { // the header has no identity
			return words
		}
		return words[:sourceHeaderWords-1]
	})
	return m
}

// WithoutSourceHeader returns m without its Nats-Stream-Source header, as it was in the stream that it was copied from.
func WithoutSourceHeader(m snapshot.Message) snapshot.Message {
	before, rest, isSourced := bytes.Cut(m.Header, []byte(sourceHeader))
	end := bytes.Index(rest, []byte("\r\n"))
	if !isSourced || end < 0 {
		return m
	}

	m.Header = slices.Concat(before, rest[end:]) // sourceHeader begins with the previous line's CRLF, which rest[end:] supplies again
	if string(m.Header) == "NATS/1.0\r\n\r\n" {  // no other headers are left
		m.Header = nil
	}
	return m
}

// During a restore, nats-server drops a message whose ttlHeader has expired, even if the stream ignores that header. To
// keep the message, the header is renamed to pastTTLHeader. Both names have the same length, so the stream's size
// doesn't change.
const (
	ttlHeader     = "\r\nNats-TTL:"
	pastTTLHeader = "\r\nPast-TTL:"
	// ttlMargin allows for a server whose clock differs.
	ttlMargin = 5 * time.Hour
)

// withTTLHeaderRenamed returns m with its Nats-TTL header renamed, so that the servers ignore it.
func withTTLHeaderRenamed(m snapshot.Message) snapshot.Message {
	if bytes.Contains(m.Header, []byte(ttlHeader)) {
		m.Header = bytes.ReplaceAll(m.Header, []byte(ttlHeader), []byte(pastTTLHeader))
	}
	return m
}

// expiresBefore reports whether a message has a TTL that ends before the given time.
func expiresBefore(m snapshot.Message, at time.Time) bool {
	ttl, hasTTL := messageTTL(m)
	return hasTTL && ttl < at.Sub(time.Unix(0, m.Nanos))
}

// messageTTL returns the value of the message's Nats-TTL header, which is a number of seconds or a duration. The bool is false
// if the header is missing, can't be parsed, or is a number below 1.
func messageTTL(m snapshot.Message) (time.Duration, bool) {
	_, rest, hasTTL := bytes.Cut(m.Header, []byte(ttlHeader))
	if !hasTTL {
		return 0, false
	}

	value, _, _ := strings.Cut(string(rest), "\r\n")
	value = strings.TrimSpace(value)
	if seconds, err := strconv.ParseInt(value, 10, 64); err == nil && seconds <= 0 {
		return 0, false
	} else if err == nil {
		value += "s"
	}
	ttl, err := time.ParseDuration(value)
	return ttl, err == nil
}

// messageLifetime returns the age at which a stream with this configuration may remove the message. expires is false if there
// is no such age.
func messageLifetime(m snapshot.Message, config jsapi.StreamConfig) (age time.Duration, expires bool) {
	if ttl, hasTTL := messageTTL(m); hasTTL && config.AllowTTL {
		return min(ttl, cmp.Or(config.MaxAge, ttl)), true
	}
	return config.MaxAge, config.MaxAge > 0
}

// messageFitter edits headers that would make the servers drop or reject a message, regardless of the stream's
// settings.
type messageFitter struct {
	maxPayload       int
	streamIgnoresTTL bool // the stream ignores TTL headers, although it may have some (a mirror copies them from its origin)
	now              time.Time

	expired, oversized int // how many messages fit has edited for each reason
}

// fit prepares message m for upload. It edits the headers that would make the servers drop or reject the message, and
// counts those edits.
func (f *messageFitter) fit(m snapshot.Message) snapshot.Message {
	// A stream that ignores TTLs can still hold messages with a Nats-TTL header, for example as a mirror. But in an
	// upload, the servers drop an expired message whatever the stream's settings are. So if the TTL is over, or nearly,
	// rename the header.
	if f.streamIgnoresTTL && expiresBefore(m, f.now.Add(ttlMargin)) {
		f.expired++
		m = withTTLHeaderRenamed(m)
	}

	// The server adds a Nats-Stream-Source header to a message that it copies, which can take it over max_payload.
	if m.Size() > f.maxPayload {
		f.oversized++
		m = WithoutSourceHeader(m)
	}
	return m
}

// notes describes, for the user, the header changes that fit has made so that the servers would store the messages.
func (f *messageFitter) notes() (notes []string) {
	if f.expired > 0 {
		notes = append(notes, fmt.Sprintf("%d messages have Past-TTL in place of their header Nats-TTL, for which the servers would drop them",
			f.expired))
	}
	if f.oversized > 0 {
		notes = append(notes, fmt.Sprintf("%d messages lack their header Nats-Stream-Source, with which they exceed max_payload",
			f.oversized))
	}
	return notes
}

// IsRestoredAs reports whether got is the same message as want, apart from the header changes that a restore may make:
// removing the Nats-Stream-Source header, and renaming the Nats-TTL header.
func IsRestoredAs(want, got snapshot.Message) bool {
	if want.Seq != got.Seq || want.Nanos != got.Nanos || want.Subject != got.Subject || !bytes.Equal(want.Data, got.Data) {
		return false
	}
	if bytes.Equal(want.Header, got.Header) {
		return true
	}
	return bytes.Equal(withTTLHeaderRenamed(WithoutSourceHeader(want)).Header, withTTLHeaderRenamed(WithoutSourceHeader(got)).Header)
}

// IsExpired reports whether the message is too old, at the given time, to stay in a stream with this configuration.
func IsExpired(m snapshot.Message, config jsapi.StreamConfig, at time.Time) bool {
	lifetime, expires := messageLifetime(m, config)
	return expires && lifetime < at.Sub(time.Unix(0, m.Nanos))
}
