package seal

import (
	"crypto/cipher"
	"crypto/ed25519"
	"encoding/binary"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

const (
	// messageVersion is the format version of encrypted messages. A later release may add a version, but must always read
	// all earlier ones. A room's owner raises the version with a new epoch, and only when every member's signed encryption
	// key declares support for it. Until then, senders write version 1.
	messageVersion = 1
	prefixSize     = 1 + 8 // version and epoch; an encrypted file has the same prefix
	headerSize     = prefixSize + sessionSize + 8 + 8 + chacha20poly1305.NonceSizeX
	sessionSize    = 16

	// MessageOverhead is the number of bytes that encryption adds to a payload. Messages that are encrypted as a batch
	// have up to 128 more bytes each.
	MessageOverhead = headerSize + ed25519.SignatureSize + 1 + chacha20poly1305.Overhead
)

// Session is a random ID for the lifetime of one Sender. The message counter starts at 1 in each session.
type Session [sessionSize]byte

// Epoch is one generation of an encrypted room's key, together with the signed list of members who get that key. Each
// message is encrypted under one epoch.
type Epoch struct {
	Roster *Roster
	Key    Key
}

// Sender encrypts the messages of one member in one room. It numbers them, so that readers can detect missing, repeated
// and late messages.
type Sender struct {
	signer sig.Signer
	random io.Reader
	now    func() time.Time

	mu      sync.Mutex
	session Session
	counter uint64
}

// NewSender returns a Sender with a new random session ID. random must be safe for concurrent use.
func NewSender(s sig.Signer, random io.Reader, now func() time.Time) (*Sender, error) {
	out := &Sender{signer: s, random: random, now: now}
	if _, err := io.ReadFull(random, out.session[:]); err != nil {
		return nil, bus.E(bus.Internal, "generate random bytes for a session: %w", err)
	}
	return out, nil
}

// Plaintext is a message before its encryption.
type Plaintext struct {
	Topic   string
	Payload []byte
}

// Seal encrypts up to MaxBatchSize messages, which share one signature. The format of
// each:
//
//	01 | epoch, 8 bytes | session, 16 bytes | counter, 8 bytes, from 1 |
//	sent_at, Unix milliseconds, 8 bytes | nonce, 24 bytes |
//	XChaCha20-Poly1305 of (signature, 64 bytes | path | payload)
//
// The key is Key.Derive("message-key"). The associated data are
//
//	"unibus/v1/message" 00 | room, length and bytes | hash of the roster |
//	sender | topic, with its length before it as two bytes | the 65 bytes of the
//	header: everything before the ciphertext
//
// The signature covers the associated data and payloads of all messages: see merkleTree. All
// members have the key, so without it each could write in the name of every other.
func (s *Sender) Seal(e Epoch, messages ...Plaintext) ([][]byte, error) {
	if err := e.Roster.checkWriter(s.signer.Key()); err != nil {
		return nil, err
	}
	if len(messages) == 0 || len(messages) > MaxBatchSize {
		return nil, bus.E(bus.Internal, "%d messages cannot share a signature", len(messages))
	}
	s.mu.Lock()
	counter := s.counter
	s.counter += uint64(len(messages))
	s.mu.Unlock()
	headers := make([][]byte, len(messages))
	data := make([][]byte, len(messages))
	leaves := make([]Hash, len(messages))
	for i, m := range messages {
		if len(m.Topic) > math.MaxUint16 {
			return nil, bus.E(bus.Invalid, "a topic of %d bytes is too long", len(m.Topic))
		}
		counter++
		h := appendU64(append(make([]byte, 0, headerSize), messageVersion), e.Roster.Epoch)
		h = appendU64(append(h, s.session[:]...), counter)
		h = appendU64(h, uint64(s.now().UnixMilli()))
		h = h[:headerSize]
		if _, err := io.ReadFull(s.random, h[headerSize-chacha20poly1305.NonceSizeX:]); err != nil {
			return nil, bus.E(bus.Internal, "generate random bytes for a message: %w", err)
		}
		headers[i] = h
		data[i] = messageAssociatedData(e.Roster, s.signer.Key(), m.Topic, h)
		leaves[i] = hashLeaf(data[i], m.Payload)
	}
	t := newMerkleTree(leaves)
	signature, err := s.signer.Sign(signedRoot(t[1]))
	if err != nil || len(signature) != ed25519.SignatureSize {
		return nil, bus.E(bus.Internal, "sign a message: %w", err)
	}
	aead := e.aead()
	out := make([][]byte, len(messages))
	for i, m := range messages {
		b := append(make([]byte, 0, MessageOverhead+maxPathEntries*pathEntrySize+len(m.Payload)), headers[i]...)
		b = append(t.appendPath(append(b, signature...), i), m.Payload...)
		out[i] = aead.Seal(b[:headerSize], headers[i][headerSize-chacha20poly1305.NonceSizeX:], b[headerSize:], data[i]) // in place
	}
	return out, nil
}

// aead returns the cipher that encrypts and decrypts messages under this epoch's key.
func (e Epoch) aead() cipher.AEAD {
	key := e.Key.Derive("message-key", e.Roster.Room, e.Roster.Epoch)
	aead, _ := chacha20poly1305.NewX(key[:]) // fails only for a key of another length
	return aead
}

func messageAssociatedData(r *Roster, sender bus.UserKey, topic string, header []byte) []byte {
	b := make([]byte, 0, len(domainMessage)+1+len(r.Room)+len(r.hash)+len(sender)+2+len(topic)+len(header))
	b = appendRoom(append(b, domainMessage...), r.Room)
	b = append(append(b, r.hash[:]...), sender[:]...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(topic)))
	return append(append(b, topic...), header...)
}

// Message is a decrypted message.
type Message struct {
	Epoch   uint64
	Session Session
	Counter uint64
	SentAt  time.Time // by the sender's clock
	Payload []byte
}

// MessageEpoch returns the epoch number in an encrypted message's header, which tells the reader which room key to use.
// The number is not authenticated. MessageEpoch returns a bus.Conflict error if the message has the format of a newer
// release.
func MessageEpoch(raw []byte) (uint64, error) {
	if err := checkVersion("a message", raw, messageVersion); err != nil {
		return 0, err
	}
	if len(raw) < MessageOverhead-1 || raw[0] != messageVersion { // before the first release there was no path
		return 0, bus.E(bus.Invalid, "this is not an encrypted message")
	}
	return binary.BigEndian.Uint64(raw[1:]), nil
}

// Open decrypts a message. It verifies that sender was allowed to write, and sent the message for this room, topic and
// member list. It does not detect replays; use a Tracker for that. The signature cache known may be nil.
func (e Epoch) Open(sender bus.UserKey, topic string, raw []byte, known *SignatureCache) (Message, error) {
	epoch, err := MessageEpoch(raw)
	if err != nil {
		return Message{}, err
	}
	r := e.Roster
	if epoch != r.Epoch {
		return Message{}, bus.E(bus.Invalid, "the message belongs to epoch %d, not %d", epoch, r.Epoch)
	}
	if err := r.checkWriter(sender); err != nil {
		return Message{}, err
	}
	if len(topic) > math.MaxUint16 {
		return Message{}, bus.E(bus.Invalid, "a topic of %d bytes is too long", len(topic))
	}
	header := raw[:headerSize]
	ad := messageAssociatedData(r, sender, topic, header)
	plain, err := known.aeadOf(e).Open(nil, header[headerSize-chacha20poly1305.NonceSizeX:], raw[headerSize:], ad)
	if err != nil {
		return Message{}, bus.E(bus.Unauthenticated,
			"a message from %s in room %s cannot be decrypted: it was modified, or was originally sent somewhere else", sender, r.Room)
	}
	rest := plain[ed25519.SignatureSize:]
	path, payload, ok := cutPath(rest)
	signed := signature{signer: sender, bytes: [ed25519.SignatureSize]byte(plain)}
	if ok {
		signed.root = rootFromPath(hashLeaf(ad, payload), path)
	}
	switch {
	case ok && known.verify(signed, len(path) > 1):
	case ed25519.Verify(sender[:], slices.Concat(ad, rest), signed.bytes[:]):
		payload = rest // of a build before the first release: the signature covers this message alone
	case !ok:
		return Message{}, bus.E(bus.Invalid, "a message of %s in room %s has an invalid signature path", sender, r.Room)
	default:
		return Message{}, bus.E(bus.Unauthenticated,
			"a message in room %s was not sent by %s but by another member in their name", r.Room, sender)
	}
	in := &wireReader{rest: header[prefixSize:]}
	m := Message{Epoch: epoch, Session: Session(in.bytes(sessionSize)), Counter: in.u64(), SentAt: in.time(), Payload: payload}
	if m.Counter == 0 || in.failed {
		return Message{}, bus.E(bus.Invalid, "a message of %s in room %s has an invalid counter or time", sender, r.Room)
	}
	return m, nil
}
