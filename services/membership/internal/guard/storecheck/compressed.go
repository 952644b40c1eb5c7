package storecheck

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"

	"github.com/klauspost/compress/s2"
)

// This file reads compressed blocks, which consist of compressedMagic, the original size, an S2 stream, and the
// checksum of the last record. The server writes and syncs such a block as a whole, so a crash can't explain a fault in
// one.

// compressedMagic begins a compressed block. Each block is compressed or not, regardless of the stream's current
// settings.
const compressedMagic = "cmp\x01"

// maxDecompressedLen is larger than any real block. It limits the work for a file that an application has uploaded in a
// snapshot.
const maxDecompressedLen = 128 << 20

// isCompressed reports whether a block file is compressed.
func isCompressed(f *os.File) bool {
	const s2Magic = "\xff\x06\x00\x00S2sTwO"
	head := make([]byte, len(compressedMagic)+binary.MaxVarintLen64+len(s2Magic))
	n, _ := f.ReadAt(head, 0) // the file may be shorter
	if !bytes.HasPrefix(head[:n], []byte(compressedMagic)) {
		return false
	}

	// An uncompressed file starts with the length of its first record, and a length of about 24 MB has the same bytes
	// as compressedMagic. If the file is large enough to hold such a record, also require the header of an S2 stream.
	info, err := f.Stat()
	canBeRecord := err == nil && info.Size() >= int64(recordLen(head))
	return !canBeRecord || bytes.Contains(head, []byte(s2Magic))
}

// decompress returns a reader for the records in a compressed block file of the given size. Corrupt compressed data
// makes the reader return errBadRecord.
func decompress(f io.ReaderAt, size int64) io.Reader {
	// Find where the S2 stream starts, after the magic and a varint with the original size.
	head := make([]byte, len(compressedMagic)+binary.MaxVarintLen64)
	n, _ := f.ReadAt(head, 0) // a file too short for its header has no valid stream either
	_, sizeLen := binary.Uvarint(head[min(n, len(compressedMagic)):n])
	start := int64(len(compressedMagic) + max(sizeLen, 0))
	end := max(size-checksumLen, start)

	// The last record's checksum is stored uncompressed after the stream.
	records := s2ErrorMapper{s2.NewReader(io.NewSectionReader(f, start, end-start))}
	return io.MultiReader(io.LimitReader(records, maxDecompressedLen), io.NewSectionReader(f, end, checksumLen))
}

// s2ErrorMapper turns the errors with which S2 rejects its input into errBadRecord.
type s2ErrorMapper struct{ *s2.Reader }

func (s s2ErrorMapper) Read(p []byte) (int, error) {
	n, err := s.Reader.Read(p)
	for _, fault := range []error{s2.ErrCorrupt, s2.ErrCRC, s2.ErrTooLarge, s2.ErrUnsupported, io.ErrUnexpectedEOF} {
		if errors.Is(err, fault) {
			return n, errBadRecord
		}
	}
	return n, err
}

// readBlockRecords returns as much of a block file as can be read, decompressed if necessary.
func readBlockRecords(path string, b block) []byte {
	data, _ := os.ReadFile(path) // what cannot be read is lost
	if b.Compressed {
		data, _ = io.ReadAll(decompress(bytes.NewReader(data), int64(len(data))))
	}
	return data
}
