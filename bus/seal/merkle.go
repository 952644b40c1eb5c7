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

// newMerkleTree builds the tree over leaves, padding them with zero hashes to a power of two.
func newMerkleTree(leaves []Hash) merkleTree {
	width := 1
	for width < len(leaves) {
		width *= 2
	}

	// The root is at index 1, and the children of node n are at 2n and 2n+1. So the leaves are the second half.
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
	node := len(t)/2 + leaf
	out = append(out, byte(node))
	for ; node > 1; node /= 2 {
		out = append(out, t[node^1][:]...)
	}
	return out
}

// cutPath splits b into a Merkle proof and the payload that follows it. ok is false if the proof is malformed. A proof
// is the leaf's node index as one byte, followed by one sibling hash for each level below the root. The root has index
// 1, and the children of node n are 2n and 2n+1.
func cutPath(b []byte) (path, payload []byte, ok bool) {
	if len(b) == 0 || b[0] == 0 || b[0] >= 2*MaxBatchSize {
		return nil, nil, false
	}

	// The leaf's depth is the bit length of its index minus one.
	size := 1 + (bits.Len8(b[0])-1)*pathEntrySize
	if len(b) < size {
		return nil, nil, false
	}
	return b[:size], b[size:], true
}

// rootFromPath computes the Merkle root from nodeHash, the hash of a leaf, and its proof. path is the leaf's node index
// as one byte, followed by the hash of each sibling on the way to the root. It must have passed cutPath.
func rootFromPath(nodeHash Hash, path []byte) Hash {
	node := path[0]
	siblings := path[1:]
	for ; node > 1; node /= 2 {
		sibling := Hash(siblings[:pathEntrySize])
		siblings = siblings[pathEntrySize:]
		if node%2 == 1 { // odd nodes are right children
			nodeHash = hashChildren(sibling, nodeHash)
		} else {
			nodeHash = hashChildren(nodeHash, sibling)
		}
	}
	return nodeHash
}

func signedRoot(root Hash) []byte { return append([]byte(domainMessages), root[:]...) }

// SignatureCache caches verified signatures, because the messages of a batch share one. A reader needs one cache per
// subscription. The zero value is ready to use, and is safe for concurrent use. A nil *SignatureCache caches nothing.
type SignatureCache struct {
	cache  [64]atomic.Pointer[signature]
	cipher atomic.Pointer[epochCipher] // the last message's cipher, because deriving its key costs as much as decrypting
}

type epochCipher struct {
	epoch Epoch
	aead  cipher.AEAD
}

// aeadOf returns the cipher for the messages of epoch e, which is one generation of the room's key. It reuses the
// previous cipher if the epoch is the same. c may be nil.
func (c *SignatureCache) aeadOf(e Epoch) cipher.AEAD {
	if c == nil {
		return e.aead()
	}

	cached := c.cipher.Load()
	if cached == nil || cached.epoch != e {
		cached = &epochCipher{e, e.aead()}
		c.cipher.Store(cached)
	}
	return cached.aead
}

// signature is a sender's signature over the Merkle root of a batch of messages.
type signature struct {
	signer bus.UserKey
	root   Hash
	bytes  [ed25519.SignatureSize]byte
}

// verify reports whether s is a valid signature of a message batch's Merkle root. It uses the cache only if isShared is
// true, meaning that other messages may have the same signature.
func (c *SignatureCache) verify(s signature, isShared bool) bool {
	if c == nil || !isShared {
		return ed25519.Verify(s.signer[:], signedRoot(s.root), s.bytes[:])
	}

	slot := &c.cache[int(s.root[0])%len(c.cache)]
	if cached := slot.Load(); cached != nil && *cached == s {
		return true
	}
	if !ed25519.Verify(s.signer[:], signedRoot(s.root), s.bytes[:]) {
		return false
	}
	slot.Store(&s)
	return true
}
