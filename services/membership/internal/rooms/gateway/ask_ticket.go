package gateway

import (
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"strings"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"unibus.internal/bus"
)

// ticket says where the responses to one live request go. The gateway stores none: it encrypts the ticket into the last
// token of the request's reply subject. So open requests take no memory, and nobody can evict another user's.
type ticket struct {
	id          uint64 // random; set by open
	room        bus.RoomID
	topic       string
	requester   bus.UserKey
	inbox       string // responders must not learn it: they could make the server send to it
	wantsErrors bool   // see protocol.ErrorsHeader
	oneEach     bool   // see protocol.OneEachHeader
	expires     time.Time
}

const (
	// ticketHeaderSize is the size of the fixed part of an encoded ticket: the expiry, the flags and the requester's
	// key. The room, the topic and the inbox follow it, separated by spaces.
	ticketHeaderSize  = ticketKeyOffset + len(bus.UserKey{})
	ticketFlagsOffset = 8
	ticketKeyOffset   = ticketFlagsOffset + 1
	// maxTokenLength is the maximum length of an encrypted ticket in a subject. It is more than the longest room ID,
	// topic and inbox require.
	maxTokenLength = 2048
)

// The flags of an encoded ticket.
const (
	flagWantsErrors = 1 << iota
	flagOneEach
)

// ticketSealer encrypts tickets with a key that only this process has. It is safe for concurrent use.
type ticketSealer struct {
	aead  cipher.AEAD // its nonces are long enough to be random for any number of requests
	start time.Time   // expiries count from here, so that setting the clock does not move them
}

func newTicketSealer(now time.Time) ticketSealer {
	key := make([]byte, chacha20poly1305.KeySize)
	_, _ = rand.Read(key)                 // never fails
	aead, _ := chacha20poly1305.NewX(key) // fails only for a key of another size
	return ticketSealer{aead, now}
}

// seal encrypts t and encodes it as a single NATS subject token. The token is the base64 of a random nonce and the
// ciphertext.
func (s ticketSealer) seal(t ticket) string {
	const nonceSize = chacha20poly1305.NonceSizeX
	buf := make([]byte, nonceSize, nonceSize+ticketHeaderSize+len(t.room)+len(t.topic)+len(t.inbox)+2+chacha20poly1305.Overhead)
	_, _ = rand.Read(buf)

	// Append the plaintext after the nonce: expiry, flags, the requester's key, and "<room> <topic> <inbox>".
	buf = binary.BigEndian.AppendUint64(buf, uint64(t.expires.Sub(s.start))) // relative to s.start, so that setting the clock doesn't move it
	flags := byte(0)
	if t.wantsErrors {
		flags |= flagWantsErrors
	}
	if t.oneEach {
		flags |= flagOneEach
	}
	buf = append(append(buf, flags), t.requester[:]...)
	buf = append(append(buf, t.room...), ' ')
	buf = append(append(append(buf, t.topic...), ' '), t.inbox...)

	// Encrypt in place.
	return base64.RawURLEncoding.EncodeToString(s.aead.Seal(buf[:nonceSize], buf[:nonceSize], buf[nonceSize:], nil))
}

// open decrypts a subject token produced by seal. ok is false if this process did not produce the token or the ticket
// has expired.
func (s ticketSealer) open(token string, now time.Time) (t ticket, ok bool) {
	const nonceSize = chacha20poly1305.NonceSizeX
	if len(token) > maxTokenLength {
		return t, false
	}
	buf, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(buf) < nonceSize {
		return t, false
	}

	// The start of the nonce serves as the ticket's ID. Decryption authenticates it.
	id := binary.BigEndian.Uint64(buf)
	nonce, ciphertext := buf[:nonceSize], buf[nonceSize:]
	plaintext, err := s.aead.Open(ciphertext[:0], nonce, ciphertext, nil) // decrypts in place
	if err != nil {
		return t, false
	}

	// The plaintext is a fixed header (expiry, flags, the requester's key), followed by "<room> <topic> <inbox>".
	room, rest, _ := strings.Cut(string(plaintext[ticketHeaderSize:]), " ")
	topic, inbox, _ := strings.Cut(rest, " ")
	flags := plaintext[ticketFlagsOffset]
	t = ticket{
		id:          id,
		room:        bus.RoomID(room),
		topic:       topic,
		requester:   bus.UserKey(plaintext[ticketKeyOffset:ticketHeaderSize]),
		inbox:       inbox,
		wantsErrors: flags&flagWantsErrors != 0,
		oneEach:     flags&flagOneEach != 0,
		expires:     s.start.Add(time.Duration(binary.BigEndian.Uint64(plaintext))), // stored as the time since s.start
	}
	return t, now.Before(t.expires)
}
