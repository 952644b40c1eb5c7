package storecheck

import (
	"os"
	"path/filepath"
)

// This file mends what a power cut leaves in healthy files, where the server could not start from it. All replicas
// write the same records at the same time, so no other node would have anything better.

// repairAfterCrash prepares an undamaged replica for the start of the server. It reports whether it has changed a block.
func (in *inspection) repairAfterCrash() (changed bool, err error) {
	if in.raftDir != "" {
		err = dropMisleadingIndex(in.raftDir, in.nextLedger.Log)
	}
	// With one replica, only the index keeps the server from using the sequence numbers of lost messages again.
	isIndexNeeded := in.raftDir == "" && in.account.index.lastSeq > in.account.highest()
	if in.streamDir != "" && err == nil && !isIndexNeeded {
		err = dropMisleadingIndex(in.streamDir, in.nextLedger.Blocks)
	}
	if in.isAppStream() && in.raftDir != "" && err == nil {
		err = in.dropStaleExpiries()
	}
	switch {
	case err != nil:
		return false, err
	case in.needsEndMarker:
		return true, in.writeEndMarker()
	case in.isAppStream():
		return in.protectCompressed()
	}
	return false, nil
}

// dropMisleadingIndex deletes the index in dir if the last block has an invalid end, so that the server reads the
// blocks again. The index may describe that block as empty. If the block ends in zeros, the server would take them for
// the checksum of an empty block, trust the index, and append after records that it does not know.
func dropMisleadingIndex(dir string, blocks []block) error {
	if len(blocks) == 0 || blocks[len(blocks)-1].Fault == "" {
		return nil
	}
	return dropIndex(dir)
}

func dropIndex(dir string) error {
	return ignoreMissing(os.Remove(filepath.Join(dir, "msgs", "index.db")))
}

// mayTruncateFault reports whether the invalid end of a block of an account can be cut off without losing a message. The question
// arises because the replica of an account, unlike that of a room, is mended even if it has damage that cannot be repaired.
func (in *inspection) mayTruncateFault(b block) bool {
	_, isRead := in.account.blocks[b.Index]
	return isRead && !b.Compressed && !in.hasSyncedAfterFault(b, nil)
}

// writeEndMarker writes the block that marks the snapshot's last sequence number. Without it the server waits for a leader
// from which to copy the missing messages, and cannot become that leader.
func (in *inspection) writeEndMarker() error {
	if err := dropIndex(in.streamDir); err != nil {
		return err
	}
	return in.appendBlock(func(key string) []byte { return encodeTombstone(key, in.snapshot.lastSeq, in.snapshot.file.ModTime) })
}

// appendBlock writes a block after all others. encode gets the key of its checksums, and returns its records.
func (in *inspection) appendBlock(encode func(key string) []byte) error {
	dir := filepath.Join(in.streamDir, "msgs")
	marker := block{Index: 1}
	for _, b := range in.nextLedger.Blocks {
		marker.Index = b.Index + 1
		if b.Fault == "" || (in.isAppStream() && !in.mayTruncateFault(b)) {
			continue
		}
		// Cut an invalid end off now. Once the new block follows it, it would no longer look like the result of a crash.
		if err := os.Truncate(filepath.Join(dir, b.name()), b.Valid); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := writeFile(filepath.Join(dir, marker.name()), encode(blockKey(in.Stream, marker.Index)), 0o600, true); err != nil {
		return err
	}
	return syncDir(dir)
}
