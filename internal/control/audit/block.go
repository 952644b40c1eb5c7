package audit

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// The audit log is a set of chains, one per writing instance, each on its own subject.
// docs/design/audit.md specifies the format, and testdata/chain.json holds test vectors.
const (
	subjectPrefix = "unibus.audit."
	formatVersion = 1
	// signingDomain is the domain separation prefix of audit checkpoint signatures. It keeps them from being mistaken for
	// signatures that the same key made over other data.
	signingDomain   = "unibus/v1/audit-checkpoint\x00"
	maxBlockSize    = 60 << 10 // bytes; the stream takes 64 KiB with headers
	maxBlockEntries = 200
	maxBlockNumber  = 1<<53 - 1 // the largest integer that every JSON reader represents exactly
	maxTextSize     = 200       // longest text in an entry, in bytes
	maxStreamName   = 255       // longest name that nats-server allows a stream, in bytes
	maxLongDetail   = 24 << 10  // longest detail for longDetailActions, in bytes of JSON; two fit into a block
	maxHeadSize     = 140       // longest JSON of a chain's head in a checkpoint, in bytes, without the chain's name
)

var (
	instancePattern = regexp.MustCompile(`^[A-Za-z0-9_-]{1,129}$`)
	hashPattern     = regexp.MustCompile(`^[0-9a-f]{64}$`)
)

// auditStream names one of the two audit streams and its subject prefix. Both have the same format.
type auditStream struct{ stream, prefix string }

var (
	mainStream   = auditStream{stream.Audit, subjectPrefix}
	accessStream = auditStream{stream.Access, "unibus.access."}
)

// chainFilter returns the subject filter that matches the audit blocks of all writers. It does not match write probes,
// whose subjects have more tokens.
func (s auditStream) chainFilter() string { return s.prefix + "*" }

// block is one stored message of the audit log: a batch of entries, linked by hash to the same writer's previous block. A
// block with a Signer is a checkpoint, and its signature follows the JSON on a second line. The signature covers the
// stored bytes, so readers need no canonical JSON.
type block[E any] struct {
	V        int    `json:"v"`
	Instance string `json:"instance"`
	N        uint64 `json:"n"`    // counts from 1
	Prev     string `json:"prev"` // hash of the previous block's stored bytes; empty in block 1
	// PrevSeq is the stream sequence of the previous block. It fixes the order of blocks across the chains of all writers.
	PrevSeq  uint64              `json:"prev_seq,omitempty"`
	At       time.Time           `json:"at"`
	Dropped  uint64              `json:"dropped,omitempty"` // entries lost since the previous block
	Entries  []E                 `json:"entries,omitempty"`
	Heads    map[string]blockRef `json:"heads,omitempty"`
	Signer   string              `json:"signer,omitempty"`
	Restored *restoredBlocks     `json:"restored,omitempty"` // only in RestoreChain
}

// blockRef identifies a stored block by its number, stream sequence and hash.
type blockRef struct {
	N    uint64 `json:"n"`
	Seq  uint64 `json:"seq"`
	Hash string `json:"hash"`
}

// encodeBlock returns the stored form of a block: one line of JSON. If signer isn't nil, the block is a checkpoint, and
// its signature is added on a second line. signer must then hold the key b.Signer.
func encodeBlock(b block[json.RawMessage], signer Signer) ([]byte, error) {
	line, err := json.Marshal(b)
	if err != nil || signer == nil {
		return line, err
	}

	sig, err := signer.Sign(append([]byte(signingDomain), line...))
	if err != nil {
		return nil, fmt.Errorf("sign a checkpoint: %w", err)
	}
	return base64.RawURLEncoding.AppendEncode(append(line, '\n'), sig), nil
}

// decodeBlock parses a stored audit block and checks that it is well formed. It verifies neither the link to the previous
// block nor the signature. sig is nil unless the block is a signed checkpoint.
func decodeBlock(data []byte) (b block[bus.AuditEntry], sig []byte, err error) {
	jsonLine, sigLine, isSigned := bytes.Cut(data, []byte("\n"))
	if err := json.Unmarshal(jsonLine, &b); err != nil {
		return b, nil, err
	}

	switch {
	case b.V != formatVersion:
		return b, nil, fmt.Errorf("version %d", b.V)
	case !instancePattern.MatchString(b.Instance):
		return b, nil, fmt.Errorf("instance %.40q", b.Instance)
	case b.N < 1 || b.N > maxBlockNumber:
		return b, nil, fmt.Errorf("number %d", b.N)
	case !b.hasValidLink():
		return b, nil, fmt.Errorf("block %d cannot follow %.40q", b.N, b.Prev)
	case len(b.Entries) > maxBlockEntries:
		return b, nil, fmt.Errorf("%d entries", len(b.Entries))
	case isSigned != (b.Signer != ""), !isSigned && len(b.Heads) > 0:
		// A checkpoint needs both a signer and a signature, and only a checkpoint can list the heads of chains.
		return b, nil, errors.New("the message is neither a block nor a signed checkpoint")
	}

	for name, ref := range b.Heads {
		if !instancePattern.MatchString(name) || !ref.isWellFormed() {
			return b, nil, fmt.Errorf("the head of %.40q is malformed", name)
		}
	}

	if !isSigned {
		return b, nil, nil
	}
	sig, err = base64.RawURLEncoding.Strict().DecodeString(string(sigLine))
	if err != nil || len(sig) != ed25519.SignatureSize {
		return b, nil, errors.New("the signature is malformed")
	}
	return b, sig, nil
}

// hasValidLink reports whether b's reference to its predecessor is well formed. Block 1 has no predecessor, and every
// other block needs its predecessor's hash and sequence.
func (b block[E]) hasValidLink() bool {
	if b.N == 1 {
		return b.Prev == "" && b.PrevSeq == 0
	}
	return hashPattern.MatchString(b.Prev) && b.PrevSeq > 0
}

func (r blockRef) isWellFormed() bool {
	return 1 <= r.N && r.N <= maxBlockNumber && r.Seq >= 1 && hashPattern.MatchString(r.Hash)
}

// hasValidSignature reports whether sig is a valid signature of the stored checkpoint data by the user nkey signer.
func hasValidSignature(data []byte, signer string, sig []byte) bool {
	line, _, _ := bytes.Cut(data, []byte("\n"))
	key, err := nkeys.FromPublicKey(signer)
	return err == nil && nkeys.IsValidPublicUserKey(signer) && key.Verify(append([]byte(signingDomain), line...), sig) == nil
}

// isSignedBy reports whether data is a well-formed checkpoint with a valid signature by the user nkey signer.
func isSignedBy(data []byte, signer string) bool {
	_, sig, err := decodeBlock(data)
	return err == nil && hasValidSignature(data, signer, sig)
}

func hashOf(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// sanitizeEntry returns e with its texts truncated and made printable, because some are untrusted input that terminals
// will show. It replaces a missing or out-of-range time with now.
func sanitizeEntry(e bus.AuditEntry, now time.Time) bus.AuditEntry {
	for _, field := range []*string{
		(*string)(&e.Kind), &e.Action, &e.Actor, &e.User, (*string)(&e.Room), &e.From, &e.Request, &e.Result, (*string)(&e.Code),
		(*string)(&e.Account),
	} {
		*field = sanitizeText(*field)
	}
	e.Stream = sanitizeUpTo(e.Stream, maxStreamName)
	if hasLongDetail(e) {
		e.Detail = sanitizeLongDetail(e.Detail)
	} else {
		e.Detail = sanitizeText(e.Detail)
	}

	if y := e.At.Year(); y < 1970 || y > 9999 { // JSON cannot represent a year after 9999
		e.At = now
	}
	e.At = e.At.UTC().Truncate(time.Millisecond)
	return e
}

// longDetailActions lists the actions whose outcome records whole grants, or lists of tokens, and so may have a long
// detail. This is compatible with all releases, because no reader limits the length of a text. A long entry costs
// its actor more quota (see quotaCost), so nobody can fill a stream with them.
var longDetailActions = []string{
	"account.grant", "account.revoke", "invite.create", "sso.set", "user.set", "user.suspend", "user.revoke", "user.rotate",
	"issuer.set", "issuer.keys", "workload.set",
	bus.AuditShareAdd, bus.AuditShareRemove,
}

// hasLongDetail reports whether e may have a detail of up to maxLongDetail bytes.
func hasLongDetail(e bus.AuditEntry) bool {
	return tookEffect(e) && slices.Contains(longDetailActions, e.Action)
}

// sanitizeLongDetail makes s printable, and shortens it until its JSON encoding fits into maxLongDetail bytes. A
// shortened text ends in "[cut]". The encoded size matters because one byte can take six in JSON. A block that is too
// large can never be stored, and would stop its writer's chain.
func sanitizeLongDetail(s string) string {
	text := sanitizeUpTo(s, len(s))
	for limit := min(len(s), maxLongDetail); ; limit = limit * 7 / 8 {
		if encoded, _ := json.Marshal(text); len(encoded) <= maxLongDetail { // marshaling a string never fails
			return text
		}
		text = sanitizeUpTo(s, limit) + " [cut]"
	}
}

func sanitizeText(s string) string { return sanitizeUpTo(s, maxTextSize) }

// sanitizeUpTo truncates s to at most limit bytes, and replaces line feeds, tabs and characters that are unsafe to
// display with "?".
func sanitizeUpTo(s string, limit int) string {
	if len(s) > limit {
		cut := limit
		for cut > limit-utf8.UTFMax && !utf8.RuneStart(s[cut]) {
			cut-- // don't split a UTF-8 sequence
		}
		s = s[:cut]
	}

	var b strings.Builder
	for c, isSafe := range bus.Characters(s) {
		if !isSafe || c == "\n" || c == "\t" {
			c = "?"
		}
		b.WriteString(c)
	}
	return b.String()
}
