package storecheck

import (
	"os"
	"path/filepath"
)

// This file keeps a message with its own TTL from staying forever on a replica that has lost power.
//
// The server lists the messages that are due to expire in thw.db. That file can reach the disk while the tombstone of
// an expired message doesn't, and expiries aren't in the Raft log. The message is then back, but missing from the list.

// dropStaleExpiries deletes the server's list of message expiry times (thw.db) if the blocks may have changed since it
// was written, so that the server rebuilds it. That costs nothing extra: the server writes the list together with its
// index, and reads all blocks anyway if the index is out of date.
func (in *inspection) dropStaleExpiries() error {
	dir := filepath.Join(in.streamDir, "msgs")
	expiries := filepath.Join(dir, "thw.db")

	if in.streamDir == "" || !exists(expiries) {
		return nil
	}

	// Keep the list if the server's index still matches the newest block, which shows that nothing was appended.
	if in.readBlockIndex().matchesNewestBlock(dir) {
		return nil
	}
	return ignoreMissing(os.Remove(expiries))
}

// matchesNewestBlock reports whether the newest block in dir still has the number and final checksum that the index
// recorded, meaning that nothing was appended since. It returns false on any error.
func (index blockIndex) matchesNewestBlock(dir string) bool {
	numbers, err := listBlocks(dir)
	if err != nil || len(numbers) == 0 || numbers[len(numbers)-1] != index.newestBlock {
		return false
	}

	newest := block{Index: index.newestBlock}
	f, err := os.Open(filepath.Join(dir, newest.name()))
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // it is not written
	info, err := f.Stat()
	if err != nil {
		return false
	}

	if info.Size() == 0 {
		return index.lastChecksum == 0
	}
	var checksum [8]byte
	_, err = f.ReadAt(checksum[:], info.Size()-int64(len(checksum)))
	return err == nil && littleEndian.Uint64(checksum[:]) == index.lastChecksum
}
