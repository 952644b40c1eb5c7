package streamio

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/internal/jsapi"
)

// This file changes the headers that the servers set or act on.

// sourceHeader has the value <origin> <sequence> <filter> <transform> <subject> <identity>.
const (
	sourceHeader      = "\r\nNats-Stream-Source: "
	sourceHeaderWords = 6
)

// sourceWords returns the words of a message's sourceHeader, and the sequence among them. It returns nil if there is no such header.
func sourceWords(header []byte) (words []string, seq uint64) {
	_, rest, isSourced := bytes.Cut(header, []byte(sourceHeader))
	if !isSourced {
		return nil, 0
	}
	value, _, _ := bytes.Cut(rest, []byte("\r\n"))
	if words = strings.Split(string(value), " "); len(words) < 2 {
		return nil, 0
	}
	seq, err := strconv.ParseUint(words[1], 10, 64)
	if err != nil {
		return nil, 0
	}
	return words, seq
}

func editSourceWords(header []byte, edit func([]string) []string) []byte {
	words, _ := sourceWords(header)
	if words == nil {
		return header
	}
	was := sourceHeader + strings.Join(words, " ")
	return bytes.Replace(header, []byte(was), []byte(sourceHeader+strings.Join(edit(words), " ")), 1)
}

// WithoutSourceIdentity returns m without the identity of its origin. The digests in released backups depend on its result.
func WithoutSourceIdentity(m Message) Message {
	m.Header = editSourceWords(m.Header, func(words []string) []string {
		if len(words) != sourceHeaderWords {
			return words
		}
		return words[:sourceHeaderWords-1]
	})
	return m
}

// WithoutSource returns m as it was in its origin.
func WithoutSource(m Message) Message {
	before, rest, isSourced := bytes.Cut(m.Header, []byte(sourceHeader))
	end := bytes.Index(rest, []byte("\r\n"))
	if !isSourced || end < 0 {
		return m
	}
	m.Header = slices.Concat(before, rest[end:])
	if string(m.Header) == "NATS/1.0\r\n\r\n" {
		m.Header = nil
	}
	return m
}

// In a restore, nats-server drops a message whose ttlHeader has expired, even if the stream ignores that header. To keep the message,
// the header is renamed to pastTTLHeader, which has the same length, so that the stream keeps its size.
const (
	ttlHeader     = "\r\nNats-TTL:"
	pastTTLHeader = "\r\nPast-TTL:"
	// ttlMargin allows for a server whose clock differs.
	ttlMargin = 5 * time.Hour
)

func withPastTTL(m Message) Message {
	if bytes.Contains(m.Header, []byte(ttlHeader)) {
		m.Header = bytes.ReplaceAll(m.Header, []byte(ttlHeader), []byte(pastTTLHeader))
	}
	return m
}

// expiresBefore reports whether a message has a TTL that ends before the given time.
func (m Message) expiresBefore(at time.Time) bool {
	ttl, hasTTL := m.ttl()
	return hasTTL && ttl < at.Sub(time.Unix(0, m.Nanos))
}

func (m Message) ttl() (time.Duration, bool) {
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

// lifetime returns the age at which a stream with these settings may remove the message.
func (m Message) lifetime(in jsapi.StreamConfig) (age time.Duration, expires bool) {
	if ttl, hasTTL := m.ttl(); hasTTL && in.AllowTTL {
		return min(ttl, cmp.Or(in.MaxAge, ttl)), true
	}
	return in.MaxAge, in.MaxAge > 0
}

// messageFitter changes the headers for which the servers would drop or refuse a message, whatever the stream's settings.
type messageFitter struct {
	maxPayload   int
	keepsExpired bool // the stream ignores TTL headers, which a mirror still gets from its origin
	now          time.Time

	expired, oversized int
}

func (f *messageFitter) fit(m Message) Message {
	if f.keepsExpired && m.expiresBefore(f.now.Add(ttlMargin)) {
		f.expired++
		m = withPastTTL(m)
	}
	if m.Size() > f.maxPayload {
		f.oversized++
		m = WithoutSource(m)
	}
	return m
}

func (f *messageFitter) notes() (notes []string) {
	if f.expired > 0 {
		notes = append(notes, fmt.Sprintf("%d messages have Past-TTL in place of their header Nats-TTL, for which the servers would drop them", f.expired))
	}
	if f.oversized > 0 {
		notes = append(notes, fmt.Sprintf("%d messages lack their header Nats-Stream-Source, with which they exceed max_payload", f.oversized))
	}
	return notes
}

// IsRestoredAs reports whether got is the message want, with no other changes than those that a restore may make to its headers.
func IsRestoredAs(want, got Message) bool {
	if want.Seq != got.Seq || want.Nanos != got.Nanos || want.Subject != got.Subject || !bytes.Equal(want.Data, got.Data) {
		return false
	}
	if bytes.Equal(want.Header, got.Header) {
		return true
	}
	return bytes.Equal(withPastTTL(WithoutSource(want)).Header, withPastTTL(WithoutSource(got)).Header)
}

// IsExpired reports whether a stream with these settings has removed the message by that time, because of its age.
func (m Message) IsExpired(in jsapi.StreamConfig, at time.Time) bool {
	lifetime, expires := m.lifetime(in)
	return expires && lifetime < at.Sub(time.Unix(0, m.Nanos))
}
