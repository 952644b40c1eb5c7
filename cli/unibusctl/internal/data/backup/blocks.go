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
// It recognizes a block by its GMAC, which is ten times as fast as SHA-256. GMAC is just as safe here, because the key is random, and
// neither the key nor any tag leaves this process.
type checkedBlocks struct {
	f    *os.File
	size int64
	mac  cipher.AEAD
	tags [][]byte

	mu     sync.Mutex
	block  []byte // the one that was read last; empty after an error
	number int64
	onRead func() // may be nil
}

// readBlocks writes the first size bytes of f to w, and returns a reader of exactly these bytes.
func readBlocks(f *os.File, size int64, w io.Writer) (*checkedBlocks, error) {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	blockCipher, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	b := &checkedBlocks{f: f, size: size, block: make([]byte, 0, blockSize)}
	if b.mac, err = cipher.NewGCM(blockCipher); err != nil {
		return nil, err
	}
	for number := int64(0); number*blockSize < size; number++ {
		block, tag, err := b.read(number)
		if err == nil {
			_, err = w.Write(block)
		}
		if err != nil {
			return nil, err
		}
		b.tags = append(b.tags, tag)
	}
	return b, nil
}

// read reads a block into the memory of b.block, and leaves b.block empty.
func (b *checkedBlocks) read(number int64) (block, tag []byte, err error) {
	b.block = b.block[:0]
	block = b.block[:min(blockSize, b.size-number*blockSize)]
	if _, err := b.f.ReadAt(block, number*blockSize); err != nil {
		return nil, nil, err
	}
	nonce := make([]byte, b.mac.NonceSize())
	binary.BigEndian.PutUint64(nonce, uint64(number))
	return block, b.mac.Seal(nil, nonce, nil, block), nil
}

func (b *checkedBlocks) ReadAt(p []byte, off int64) (n int, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for n < len(p) && off < b.size {
		if number := off / blockSize; number != b.number || len(b.block) == 0 {
			block, tag, err := b.read(number)
			if err != nil {
				return n, err
			}
			if subtle.ConstantTimeCompare(tag, b.tags[number]) != 1 {
				return n, bus.E(bus.Invalid, "backup file %s was changed while it was read", b.f.Name())
			}
			b.block, b.number = block, number
			if b.onRead != nil {
				b.onRead()
			}
		}
		copied := copy(p[n:], b.block[off%blockSize:])
		n += copied
		off += int64(copied)
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// countReads makes each further block count as progress of the work of ctx.
func (b *checkedBlocks) countReads(ctx context.Context) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.onRead = func() { longwork.Advance(ctx) }
}
