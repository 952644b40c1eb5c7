package seal

import (
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/sha256"
	"math/bits"
	"sync/atomic"

	"unibus.internal/bus"
)

// Messages that a sender seals in one batch share one signature, because signing and verifying cost more than
// everything else. The signature covers the root of a Merkle tree whose leaves are the messages. Each message contains
// its Merkle path, so that it can be verified alone.

// MaxBatchSize is the largest number of messages that share a signature.
const MaxBatchSize = 16

// pathEntrySize is the size of one hash in a Merkle proof.
const pathEntrySize = sha256.Size

// maxPathEntries is the number of hashes in a Merkle proof of the largest batch.
const maxPathEntries = 4

// merkleTree is a Merkle tree stored as an array. The root is at index 1, and the children of node n are at 2n and 2n+1.
// The lowest level contains the leaves, padded with zero hashes to a power of two.
type merkleTree []Hash

func newMerkleTree(leaves []Hash) merkleTree {
	width := 1
	for width < len(leaves) {
		width *= 2
	}
	t := make(merkleTree, 2*width)
	copy(t[width:], leaves)
	for n := width - 1; n > 0; n-- {
		t[n] = hashChildren(t[2*n], t[2*n+1])
	}
	return t
}

// hashLeaf returns the Merkle leaf hash of a message. Its prefix byte differs from that of hashChildren, so that a message
// cannot be mistaken for an inner node.
func hashLeaf(data, payload []byte) Hash {
	h := sha256.New()
	_, _ = h.Write([]byte{0})
	_, _ = h.Write(data)
	_, _ = h.Write(payload)
	return Hash(h.Sum(nil))
}

func hashChildren(left, right Hash) Hash {
	var b [1 + 2*sha256.Size]byte
	b[0] = 1
	copy(b[1:], left[:])
	copy(b[1+sha256.Size:], right[:])
	return sha256.Sum256(b[:])
}

// appendPath appends the Merkle proof of a leaf: its node index as one byte, and the sibling of each node up to the root.
func (t merkleTree) appendPath(out []byte, leaf int) []byte {
	n := len(t)/2 + leaf
	out = append(out, byte(n))
	for ; n > 1; n /= 2 {
		out = append(out, t[n^1][:]...)
	}
	return out
}

// cutPath splits a Merkle proof from the payload that follows it.
func cutPath(b []byte) (path, payload []byte, ok bool) {
	if len(b) == 0 || b[0] == 0 || b[0] >= 2*MaxBatchSize {
		return nil, nil, false
	}
	size := 1 + (bits.Len8(b[0])-1)*pathEntrySize
	if len(b) < size {
		return nil, nil, false
	}
	return b[:size], b[size:], true
}

// rootFromPath computes the Merkle root from a leaf and its proof.
func rootFromPath(leaf Hash, path []byte) Hash {
	n := path[0]
	rest := path[1:]
	for ; n > 1; n /= 2 {
		sibling := Hash(rest[:pathEntrySize])
		rest = rest[pathEntrySize:]
		if n%2 == 1 {
			leaf = hashChildren(sibling, leaf)
		} else {
			leaf = hashChildren(leaf, sibling)
		}
	}
	return leaf
}

func signedRoot(root Hash) []byte { return append([]byte(domainMessages), root[:]...) }

// SignatureCache caches verified signatures, because the messages of a batch share one. A reader needs one cache per
// subscription. The zero value is ready to use, and is safe for concurrent use. A nil *SignatureCache caches nothing.
type SignatureCache struct {
	cache  [64]atomic.Pointer[signature]
	cipher atomic.Pointer[epochCipher] // of the last message, because deriving its key costs as much as decrypting
}

type epochCipher struct {
	epoch Epoch
	aead  cipher.AEAD
}

// aeadOf returns e.aead().
func (c *SignatureCache) aeadOf(e Epoch) cipher.AEAD {
	if c == nil {
		return e.aead()
	}
	known := c.cipher.Load()
	if known == nil || known.epoch != e {
		known = &epochCipher{e, e.aead()}
		c.cipher.Store(known)
	}
	return known.aead
}

type signature struct {
	signer bus.UserKey
	root   Hash
	bytes  [ed25519.SignatureSize]byte
}

// verify reports whether s is a valid signature. It uses the cache only if shared is true, meaning that other messages may
// have the same signature.
func (c *SignatureCache) verify(s signature, shared bool) bool {
	if c == nil || !shared {
		return ed25519.Verify(s.signer[:], signedRoot(s.root), s.bytes[:])
	}
	slot := &c.cache[int(s.root[0])%len(c.cache)]
	if known := slot.Load(); known != nil && *known == s {
		return true
	}
	if !ed25519.Verify(s.signer[:], signedRoot(s.root), s.bytes[:]) {
		return false
	}
	slot.Store(&s)
	return true
}
