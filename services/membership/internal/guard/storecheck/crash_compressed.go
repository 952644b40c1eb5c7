package storecheck

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"

	"unibus.internal/internal/atomicfile"
)

// This file keeps a starting nats-server 2.15.3 from destroying a block of a compressed stream, which it would do on
// every node at once.
//
// The server compresses a block when it begins the next one. After a restart it no longer knows which blocks are
// compressed, and truncates or extends such a file as if it weren't. To replay its Raft log after a crash, it truncates
// the block with the snapshot's last message and continues writing there. If that block is the last one, it also starts
// to compress it.

// protectCompressed works around a nats-server bug: a starting server treats a compressed block as uncompressed, and
// destroys it by truncating or appending to it. The workaround changes no messages, and reports whether it changed a
// file. It has two parts:
//
//   - Decompress the blocks that the server will write to.
//   - Keep the server from compressing a block while it truncates that block.
func (in *inspection) protectCompressed() (changed bool, err error) {
	tail, err := in.readTail() // newest first, back to the block with the Raft snapshot's last message
	if err != nil || len(tail) == 0 {
		return false, err
	}

	// The server appends to the newest block.
	newest, oldest := tail[0], tail[len(tail)-1]
	willBeWritten := []block{newest}

	// If there are messages after the Raft snapshot, the server drops them and replays them from its log. For example,
	// with a snapshot up to message 25, it truncates the block with 21 to 30. If such a block exists, it is the oldest
	// in tail.
	snapshotLastSeq := in.snapshot.lastSeq
	willReplay := in.raftDir != "" && max(highestSeq(tail), in.account.index.lastSeq) > snapshotLastSeq
	willTruncate := willReplay && oldest.First != 0 && oldest.First <= snapshotLastSeq && snapshotLastSeq <= oldest.HighestSeq
	if willTruncate && oldest.Index != newest.Index {
		willBeWritten = append(willBeWritten, oldest)
	}

	for _, b := range willBeWritten {
		if !b.Compressed || b.Fault != "" {
			continue
		}
		if err := in.decompressBlock(b); err != nil {
			return changed, err
		}
		changed = true
	}

	usesCompression := in.account.config.Compression != "" && in.account.config.Compression != "none"

	// The second part is needed only if the stream uses compression, and the block to be truncated is also the newest,
	// because the server would then compress it at the same time.
	if !usesCompression || !willTruncate || oldest.Index != newest.Index {
		return changed, nil
	}

	// Append a decoy block, which the server compresses instead, and then deletes. The decoy needs a record, or the
	// server would skip it. Use the record of an erased message, which only repeats the last sequence number. (The
	// other kind of record without a message, a tombstone, would remove one.)
	return true, in.appendBlock(func(key string) []byte {
		return encodeEmptyRecord(key, newest.HighestSeq|erasedBit, newest.LastAt)
	})
}

// readTail returns the stream's last blocks, newest first, back to the one with the Raft snapshot's last message.
// Without a snapshot, it returns only the newest block. Blocks without records are left out, because the server deletes
// them when it starts.
func (in *inspection) readTail() (tail []block, err error) {
	reader := blockReader{
		dir: filepath.Join(in.streamDir, "msgs"), name: in.Stream, now: in.now, shouldReread: rereadAll, decompresses: true,
		visit: func(b *block, r *record) { b.LastAt = r.time },
	}
	indexes, err := listBlocks(reader.dir)
	if err != nil {
		return nil, err
	}

	for _, index := range slices.Backward(indexes) {
		b, isRead := in.account.blocks[index]
		if !isRead {
			b.Index = index
			if _, err := reader.updateBlock(&b); err != nil {
				return nil, err
			}
		}
		if b.Valid == 0 { // no valid records
			continue
		}

		tail = append(tail, b)
		if in.snapshot.lastSeq == 0 || (b.First != 0 && b.First <= in.snapshot.lastSeq) {
			break
		}
	}
	return tail, nil
}

// decompressBlock replaces a compressed block file with its uncompressed records. The server reads both forms,
// regardless of the stream's settings.
func (in *inspection) decompressBlock(b block) error {
	path := filepath.Join(in.streamDir, "msgs", b.name())
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	records, err := io.ReadAll(decompress(bytes.NewReader(data), int64(len(data))))
	if err != nil {
		return err
	}

	return atomicfile.Write(path, records, 0o600, atomicfile.SyncFileAndDir)
}
