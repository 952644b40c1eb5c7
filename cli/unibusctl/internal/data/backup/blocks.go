package backup

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"io"
	"os"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/longwork"
)

const blockSize = 1 << 20

// checkedBlocks reads a file, and fails if a block has changed since readBlocks saw it.
//
// It recognizes a block by its GMAC tag, which is ten times as fast as SHA-256. GMAC is just as safe here, because the
// key is random, and neither the key nor any tag leaves this process.
type checkedBlocks struct {
	f    *os.File
	size int64
	mac  cipher.AEAD
	tags [][]byte

	mu          sync.Mutex
	cached      []byte // the block that was read last; empty after an error
	cachedIndex int64
	onRead      func() // may be nil
}

// readBlocks copies the first size bytes of f to w, and remembers a tag for each block: a GCM authentication code under
// a random key, which serves as a checksum. It returns a reader that yields exactly those bytes again, or fails if the
// file has changed.
func readBlocks(f *os.File, size int64, w io.Writer) (*checkedBlocks, error) {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	blockCipher, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}

	b := &checkedBlocks{f: f, size: size, cached: make([]byte, 0, blockSize)}
	if b.mac, err = cipher.NewGCM(blockCipher); err != nil {
		return nil, err
	}

	for index := int64(0); index*blockSize < size; index++ {
		block, tag, err := b.read(index)
		if err != nil {
			return nil, err
		}
		if _, err := w.Write(block); err != nil {
			return nil, err
		}
		b.tags = append(b.tags, tag)
	}
	return b, nil
}

// read reads the block with the given index from the file, and computes its tag. The block reuses the memory of
// b.cached, which is left empty because the block hasn't been checked yet.
func (b *checkedBlocks) read(index int64) (block, tag []byte, err error) {
	b.cached = b.cached[:0]
	block = b.cached[:min(blockSize, b.size-index*blockSize)]
	if _, err := b.f.ReadAt(block, index*blockSize); err != nil {
		return nil, nil, err
	}

	// Sealing an empty plaintext, with the block as additional data, yields just the tag.
	nonce := make([]byte, b.mac.NonceSize())
	binary.BigEndian.PutUint64(nonce, uint64(index))
	return block, b.mac.Seal(nil, nonce, nil, block), nil
}

// ReadAt implements io.ReaderAt. It returns a bus.Invalid error if a block differs from when it was first read.
func (b *checkedBlocks) ReadAt(p []byte, off int64) (n int, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for n < len(p) && off < b.size {
		// Load and check the block, unless it is cached.
		if index := off / blockSize; index != b.cachedIndex || len(b.cached) == 0 {
			block, tag, err := b.read(index)
			if err != nil {
				return n, err
			}
			if subtle.ConstantTimeCompare(tag, b.tags[index]) != 1 {
				return n, bus.E(bus.Invalid, "backup file %s was changed while it was read", b.f.Name())
			}
			b.cached, b.cachedIndex = block, index
			if b.onRead != nil {
				b.onRead()
			}
		}

		copied := copy(p[n:], b.cached[off%blockSize:])
		n += copied
		off += int64(copied)
	}

	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// countReads reports each block that is read from now on as progress, so that the operation of ctx doesn't count as
// stalled.
func (b *checkedBlocks) countReads(ctx context.Context) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.onRead = func() { longwork.Advance(ctx) }
}
