package storecheck

import (
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

// This file repairs what a power cut leaves in otherwise healthy files, where the server couldn't start from them. All
// replicas write the same records at the same time, so no other node would have anything better.

// repairAfterCrash fixes the leftovers of a power cut that would make the server misread or fail to load a replica. The
// server must be stopped. It stops at the first error. changed reports whether a message block was modified or added.
func (in *inspection) repairAfterCrash() (changed bool, err error) {
	// If the last block file ends in garbage, its index.db can make the server append in the wrong place, so the index
	// is deleted. Do that for the Raft log first. It is stored in block files too, which nextLedger.Log lists.
	if in.raftDir != "" {
		err = dropMisleadingIndex(in.raftDir, in.nextLedger.Log)
	}

	// Do the same for the messages, with one exception. In a stream with one replica (no Raft directory), an index that
	// reaches beyond the blocks must stay. It alone keeps the server from reusing the sequence numbers of lost
	// messages.
	mustKeepIndex := in.raftDir == "" && in.account.index.lastSeq > in.account.highest()
	if in.streamDir != "" && err == nil && !mustKeepIndex {
		err = dropMisleadingIndex(in.streamDir, in.nextLedger.Blocks)
	}

	// Have the server rebuild its list of message expiry times if that may be out of date.
	if in.raftDir != "" && err == nil {
		err = in.dropStaleExpiries()
	}

	switch {
	case err != nil:
		return false, err
	case in.needsEndMarker: // the record of the stream's last sequence number was lost
		return true, in.writeEndMarker()
	case in.isAppStream(): // keep the starting server from destroying a compressed block
		return in.protectCompressed()
	}
	return false, nil
}

// dropMisleadingIndex deletes the index in dir if the last block ends with invalid data, so that the server reads the
// blocks again. The index may describe that block as empty. If the block ends in zeros, the server would mistake them
// for the checksum of an empty block, trust the index, and append after records that it doesn't know about.
func dropMisleadingIndex(dir string, blocks []block) error {
	if len(blocks) == 0 || blocks[len(blocks)-1].Fault == "" {
		return nil
	}
	return dropIndex(dir)
}

func dropIndex(dir string) error {
	return ignoreMissing(os.Remove(filepath.Join(dir, "msgs", "index.db")))
}

// mayTruncateFault reports whether the invalid end of an application stream's block can be cut off without losing a
// message. This needs checking because, unlike a room, an application replica gets crash repair even if it has real
// damage.
func (in *inspection) mayTruncateFault(b block) bool {
	_, isRead := in.account.blocks[b.Index]
	return isRead && !b.Compressed && !in.hasSyncedAfterFault(b, nil)
}

// writeEndMarker appends a block with a tombstone for the last sequence number of the replica's Raft snapshot. It is
// for a replica whose blocks end before that number. Without the marker, the server waits for a leader from which to
// copy the missing messages, and can't become that leader itself.
func (in *inspection) writeEndMarker() error {
	if err := dropIndex(in.streamDir); err != nil { // so that the server reads the blocks again, including the new one
		return err
	}
	return in.appendBlock(func(key string) []byte {
		return encodeTombstone(key, in.snapshot.lastSeq, in.snapshot.file.ModTime)
	})
}

// appendBlock writes a new message block after all the stream's existing ones. encode receives the hash key for the new
// block's checksums, and returns its records.
func (in *inspection) appendBlock(encode func(key string) []byte) error {
	dir := filepath.Join(in.streamDir, "msgs")
	newBlock := block{Index: 1}

	// Number the new block after the last one. Fault is set if a block ends with invalid data. In an application
	// stream, leave that alone if cutting it off could lose a message.
	for _, b := range in.nextLedger.Blocks {
		newBlock.Index = b.Index + 1
		if b.Fault == "" || (in.isAppStream() && !in.mayTruncateFault(b)) {
			continue
		}

		// Cut off an invalid end now. Once the new block follows it, it would no longer look like the result of a
		// crash.
		if err := os.Truncate(filepath.Join(dir, b.name()), b.Valid); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	data := encode(blockKey(in.Stream, newBlock.Index))
	return atomicfile.Write(filepath.Join(dir, newBlock.name()), data, 0o600, atomicfile.SyncFileAndDir)
}
