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

// Seal encrypts and signs up to MaxBatchSize messages with the room key of epoch e (one generation of that key, with
// its member list, the roster), and returns one ciphertext for each. All members have the room key, so only the
// signature stops them from writing in each other's name. The messages share one signature, over the root of a Merkle
// tree of their associated data and payloads.
//
// Each ciphertext has these fields:
//
//	01 | epoch, 8 bytes | session, 16 bytes | counter, 8 bytes, from 1 |
//	sent_at, Unix milliseconds, 8 bytes | nonce, 24 bytes |
//	XChaCha20-Poly1305 of (signature, 64 bytes | Merkle path | payload)
//
// The key is Key.Derive("message-key"). The associated data are:
//
//	"unibus/v1/message" 00 | room, length and bytes | hash of the roster |
//	sender | topic, with its length before it as two bytes |
//	header (the 65 bytes before the ciphertext)
func (s *Sender) Seal(e Epoch, messages ...Plaintext) ([][]byte, error) {
	if err := e.Roster.checkWriter(s.signer.Key()); err != nil {
		return nil, err
	}
	if len(messages) == 0 || len(messages) > MaxBatchSize {
		return nil, bus.E(bus.Internal, "%d messages cannot share a signature", len(messages))
	}

	// Reserve one counter value for each message.
	s.mu.Lock()
	counter := s.counter
	s.counter += uint64(len(messages))
	s.mu.Unlock()

	// Build each message's header and Merkle leaf.
	headers := make([][]byte, len(messages))
	associatedData := make([][]byte, len(messages))
	leaves := make([]Hash, len(messages))
	for i, m := range messages {
		if len(m.Topic) > math.MaxUint16 {
			return nil, bus.E(bus.Invalid, "a topic of %d bytes is too long", len(m.Topic))
		}

		counter++
		header := appendU64(append(make([]byte, 0, headerSize), messageVersion), e.Roster.Epoch)
		header = appendU64(append(header, s.session[:]...), counter)
		header = appendU64(header, uint64(s.now().UnixMilli()))
		header = header[:headerSize] // extend the header by the space for the nonce
		if _, err := io.ReadFull(s.random, header[headerSize-chacha20poly1305.NonceSizeX:]); err != nil {
			return nil, bus.E(bus.Internal, "generate random bytes for a message: %w", err)
		}

		headers[i] = header
		associatedData[i] = messageAssociatedData(e.Roster, s.signer.Key(), m.Topic, header)
		leaves[i] = hashLeaf(associatedData[i], m.Payload)
	}

	tree := newMerkleTree(leaves)
	signature, err := s.signer.Sign(signedRoot(tree[1])) // the root is at index 1
	if err != nil || len(signature) != ed25519.SignatureSize {
		return nil, bus.E(bus.Internal, "sign a message: %w", err)
	}

	// Encrypt each message in place, behind its header.
	aead := e.aead()
	out := make([][]byte, len(messages))
	for i, m := range messages {
		buf := append(make([]byte, 0, MessageOverhead+maxPathEntries*pathEntrySize+len(m.Payload)), headers[i]...)
		buf = append(tree.appendPath(append(buf, signature...), i), m.Payload...)
		out[i] = aead.Seal(buf[:headerSize], headers[i][headerSize-chacha20poly1305.NonceSizeX:],
			buf[headerSize:], associatedData[i])
	}
	return out, nil
}

// aead returns the cipher that encrypts and decrypts messages under this epoch's key.
func (e Epoch) aead() cipher.AEAD {
	key := e.Key.Derive("message-key", e.Roster.Room, e.Roster.Epoch)
	aead, _ := chacha20poly1305.NewX(key[:]) // fails only for a key of another length
	return aead
}

// messageAssociatedData returns the bytes that bind an encrypted message to its room, roster, sender, topic and header.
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

	// Messages from builds before the first release have no Merkle path, and so are one byte shorter.
	if len(raw) < MessageOverhead-1 || raw[0] != messageVersion {
		return 0, bus.E(bus.Invalid, "this is not an encrypted message")
	}
	return binary.BigEndian.Uint64(raw[1:]), nil
}

// Open decrypts a message. e is one generation (epoch) of the room key, with its member list (the roster). Open
// verifies that sender was allowed to write, and sent the message for this room, topic and member list. It does not
// detect replays; use a Tracker for that. cache may be nil.
func (e Epoch) Open(sender bus.UserKey, topic string, raw []byte, cache *SignatureCache) (Message, error) {
	epoch, err := MessageEpoch(raw)
	if err != nil {
		return Message{}, err
	}

	roster := e.Roster
	if epoch != roster.Epoch {
		return Message{}, bus.E(bus.Invalid, "the message belongs to epoch %d, not %d", epoch, roster.Epoch)
	}
	if err := roster.checkWriter(sender); err != nil {
		return Message{}, err
	}
	if len(topic) > math.MaxUint16 {
		return Message{}, bus.E(bus.Invalid, "a topic of %d bytes is too long", len(topic))
	}

	header := raw[:headerSize]
	associatedData := messageAssociatedData(roster, sender, topic, header)
	plain, err := cache.aeadOf(e).Open(nil, header[headerSize-chacha20poly1305.NonceSizeX:], raw[headerSize:], associatedData)
	if err != nil {
		return Message{}, bus.E(bus.Unauthenticated,
			"a message from %s in room %s cannot be decrypted: it was modified, or was originally sent somewhere else", sender, roster.Room)
	}

	// The plaintext is a signature, a Merkle path and the payload. The signature covers the Merkle root of the batch in
	// which the message was sent.
	afterSignature := plain[ed25519.SignatureSize:]
	path, payload, hasPath := cutPath(afterSignature)
	batchSignature := signature{signer: sender, bytes: [ed25519.SignatureSize]byte(plain)}
	if hasPath {
		batchSignature.root = rootFromPath(hashLeaf(associatedData, payload), path)
	}

	// Accept the current format, or else the old one. The cache is used only if the path is long enough to show that
	// other messages share the signature.
	switch {
	case hasPath && cache.verify(batchSignature, len(path) > 1): // valid
	case ed25519.Verify(sender[:], slices.Concat(associatedData, afterSignature), batchSignature.bytes[:]):
		// Builds before the first release wrote no path, and signed each message on its own.
		payload = afterSignature
	case !hasPath:
		return Message{}, bus.E(bus.Invalid, "a message of %s in room %s has an invalid signature path", sender, roster.Room)
	default:
		return Message{}, bus.E(bus.Unauthenticated,
			"a message in room %s was not sent by %s but by another member in their name", roster.Room, sender)
	}

	in := &wireReader{rest: header[prefixSize:]}
	m := Message{Epoch: epoch, Session: Session(in.bytes(sessionSize)), Counter: in.u64(), SentAt: in.time(), Payload: payload}
	if m.Counter == 0 || in.failed {
		return Message{}, bus.E(bus.Invalid, "a message of %s in room %s has an invalid counter or time", sender, roster.Room)
	}
	return m, nil
}
