package storecheck

import "path/filepath"

// This file reads the list of blocks in an index.db (nats-server filestore.go, _writeFullState).

// maxIndexLen is the size above which an index isn't read. An index lists every subject in its stream, so applications
// control its size.
const maxIndexLen = 64 << 20

// blockIndex is the content of a stream's index.db, which the server writes every two minutes if something has changed,
// and when it stops. The zero value means that there is no usable index.
type blockIndex struct {
	lastSeq     uint64
	blocks      []indexedBlock // the blocks that have messages, oldest first
	newestBlock int            // number of the block to which the server was appending
	// lastChecksum is the checksum at the end of the newest block.
	lastChecksum uint64
}

// indexedBlock is one block of a blockIndex.
type indexedBlock struct {
	index                int
	oldestSeq, newestSeq uint64 // of the messages that weren't removed
	messages             uint64
	oldestAt             int64 // time of the oldest message
	hasTimers            bool  // a message has a TTL or a schedule, so it may disappear without a trace
}

// readBlockIndex returns the content of the stream's index.db, or the zero value if the file is missing, unreadable or
// too large.
func (in *inspection) readBlockIndex() blockIndex {
	path := filepath.Join(in.streamDir, "msgs", "index.db")
	if info, err := stat(path); err != nil || info.Size > maxIndexLen {
		return blockIndex{}
	}

	parse := func(data []byte) (blockIndex, error) { return parseBlockIndex(in.Stream, data), nil }
	index, _ := in.appCache.indexFile.load(path, parse) // an unreadable index counts as no index
	return index
}

// parseBlockIndex parses the named stream's index.db. It returns the zero value if the data is invalid. That doesn't
// count as corruption, because the server doesn't sync the index, and rebuilds it from the blocks.
func parseBlockIndex(stream string, data []byte) blockIndex {
	const indexMagic, indexVersion = 11, 4
	body, ok := verifyChecksum(stream, data)
	d := decoder{data: body}
	if !ok || d.u8() != indexMagic || d.u8() != indexVersion {
		return blockIndex{}
	}

	d.uvarint() // messages
	d.uvarint() // bytes
	d.uvarint() // first sequence number
	baseTime := d.varint()
	index := blockIndex{lastSeq: d.uvarint()}
	d.varint() // time of the last message

	// Skip the list of subjects.
	for subjects := d.uvarint(); subjects > 0 && !d.failed; subjects-- {
		d.take(d.uvarint()) // subject
		d.uvarint()         // messages
		d.uvarint()         // first block
		d.uvarint()         // last block
	}

	for blocks := d.uvarint(); blocks > 0 && !d.failed; blocks-- {
		if b := parseIndexedBlock(&d, baseTime); b.messages > 0 {
			index.blocks = append(index.blocks, b)
		}
	}

	index.newestBlock = int(d.uvarint())
	index.lastChecksum = d.u64()
	if d.failed {
		return blockIndex{}
	}
	return index
}

// parseIndexedBlock reads one block's entry from nats-server's index.db. The entry is a series of integers, with times
// relative to baseTime. The fields that aren't needed are read and dropped.
func parseIndexedBlock(d *decoder, baseTime int64) indexedBlock {
	b := indexedBlock{index: int(d.uvarint())}
	d.uvarint() // skip the size in bytes

	// The entry lists removed messages in the same format as a Raft snapshot, so borrow that type's parser.
	content := snapshot{firstSeq: d.uvarint()}
	b.oldestAt = baseTime + d.varint()
	content.lastSeq = d.uvarint()
	d.varint() // skip the time of the last message
	removed := d.uvarint()
	withTTL := d.uvarint()
	withSchedule := d.uvarint()
	b.hasTimers = withTTL > 0 || withSchedule > 0
	if removed > 0 {
		content.parseDeleted(d)
		content.sortDeleted()
	}

	// Find the oldest and the newest message that still exist. newestSeq is 0 if all were removed. If the first message
	// was removed, don't search for the next: the caller only needs some existing message, so the newest will do.
	// oldestAt then stays a lower bound.
	b.newestSeq = content.newestLiveSeq()
	b.oldestSeq = content.firstSeq
	if b.newestSeq == 0 || content.isRemoved(b.oldestSeq) {
		b.oldestSeq = b.newestSeq
	}

	// For example, the range 11 to 20 with 3 removed has 7 messages.
	if seqCount := content.lastSeq + 1 - content.firstSeq; b.newestSeq > 0 && seqCount > removed {
		b.messages = seqCount - removed
	}
	return b
}
