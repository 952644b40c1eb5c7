package storecheck

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"github.com/minio/highwayhash"
)

// This file parses nats-server's file formats. See its filestore.go, raft.go and store.go.

var littleEndian = binary.LittleEndian

const (
	recordHeaderLen = 22 // length, sequence, time, length of the subject
	checksumLen     = 8
	maxRecordLen    = 32 << 20

	hasHeadersBit = 1 << 31 // flag in a record's length field
	erasedBit     = 1 << 63 // flag in a record's sequence number
	tombstoneBit  = 1 << 62
)

var (
	errTorn          = errors.New("the file ends inside a record")
	errBadRecord     = errors.New("a record has a wrong checksum")
	errBadChecksum   = errors.New("its checksum is wrong")
	errUnknownFormat = errors.New("its format is unknown")
)

// newHash returns the hash function that nats-server uses for checksums, keyed with key.
func newHash(key string) hash.Hash64 {
	sum := sha256.Sum256([]byte(key))
	h, _ := highwayhash.New64(sum[:]) // the key has the right length
	return h
}

// blockKey returns the hash key that nats-server uses for the checksums in block file number index of the named stream
// or Raft log.
func blockKey(name string, index int) string { return fmt.Sprintf("%s-%d", name, index) }

// verifyChecksum returns data without its trailing checksum, and reports whether that checksum is correct for the given
// hash key.
func verifyChecksum(key string, data []byte) ([]byte, bool) {
	if len(data) < checksumLen {
		return nil, false
	}

	body := data[:len(data)-checksumLen]
	h := newHash(key)
	_, _ = h.Write(body)
	return body, h.Sum64() == littleEndian.Uint64(data[len(body):])
}

// record is one record of a block file. Its slices are valid until the next one is read.
type record struct {
	seq                      uint64
	time                     int64
	isMessage                bool // false for a tombstone or an erased message
	subject, header, payload []byte
	size                     int64
	checksum                 uint64
}

// hasTTL reports whether the message has a per-message TTL.
func (r *record) hasTTL() bool { return bytes.Contains(r.header, []byte("Nats-TTL:")) }

// readRecords parses a block file and calls visit for every record. key is the hash key for the checksums. It returns
// errTorn if the file ends inside a record, errBadRecord if a record is corrupt, or the error from reading the file.
func readRecords(from io.Reader, key string, visit func(*record)) error {
	buffered := bufio.NewReaderSize(from, 32<<10)
	h := newHash(key)
	var buf []byte
	var r record

	for {
		head, err := buffered.Peek(recordHeaderLen)
		switch {
		case errors.Is(err, io.EOF) && len(head) == 0:
			return nil
		case errors.Is(err, io.EOF):
			return errTorn
		case err != nil:
			return err
		}

		size := recordLen(head)
		if size < recordHeaderLen+checksumLen || size > maxRecordLen {
			return errBadRecord
		}
		buf = slices.Grow(buf[:0], size)[:size]
		if _, err := io.ReadFull(buffered, buf); errors.Is(err, io.ErrUnexpectedEOF) {
			return errTorn
		} else if err != nil {
			return err
		}

		if !r.parse(buf, h) {
			return errBadRecord
		}
		visit(&r)
	}
}

// recordLen returns the length that the record at the start of data claims to have.
func recordLen(data []byte) int { return int(littleEndian.Uint32(data) &^ hasHeadersBit) }

// salvage is what is left of a damaged block.
type salvage struct {
	data             []byte   // its valid records
	seqs             []uint64 // sequence numbers of the messages among them
	hasBrokenFraming bool     // the record lengths no longer line up, so the server gives up on the rest of the block
}

// salvageRecords extracts all valid records from the contents of a damaged block, including those that follow invalid
// ones. key is the hash key for the checksums.
//
// It also finds out whether the server could read past the damage. The server jumps from record to record by their
// length fields. It survives a bad checksum, but after a bad length it gives up on the rest of the block
// (hasBrokenFraming).
func salvageRecords(data []byte, key string) (s salvage) {
	const maxPlausibleSeq = 1 << 40 // a higher sequence number means garbage; this saves computing a checksum at most offsets
	h := newHash(key)
	var r record

	// offset searches byte by byte for valid records. serverPos is where the server would look for the next record.
	serverPos := 0
	for offset := 0; offset+recordHeaderLen+checksumLen <= len(data); {
		size := recordLen(data[offset:])
		fits := size >= recordHeaderLen+checksumLen && size <= len(data)-offset
		hasPlausibleSeq := littleEndian.Uint64(data[offset+4:])&^(erasedBit|tombstoneBit) < maxPlausibleSeq

		// When the search reaches the server's position, move that on if there is a believable header, even with a bad
		// checksum. Otherwise serverPos is stuck there for good.
		if offset == serverPos && fits && hasPlausibleSeq {
			serverPos += size
		}

		if !fits || !hasPlausibleSeq || !r.parse(data[offset:offset+size], h) {
			offset++
			continue
		}

		s.data = append(s.data, data[offset:offset+size]...)
		if r.isMessage {
			s.seqs = append(s.seqs, r.seq)
		}
		offset += size
	}

	s.hasBrokenFraming = serverPos != len(data)
	return s
}

// encodeTombstone returns the record with which the server marks a message as removed.
func encodeTombstone(key string, seq uint64, timestamp int64) []byte {
	return encodeEmptyRecord(key, seq|tombstoneBit, timestamp)
}

// encodeEmptyRecord returns a block file record that has no message. key is the hash key for the checksum. flaggedSeq
// is a sequence number with tombstoneBit or erasedBit set, either of which marks that message as removed. timestamp is
// in Unix nanoseconds.
func encodeEmptyRecord(key string, flaggedSeq uint64, timestamp int64) []byte {
	out := littleEndian.AppendUint32(nil, recordHeaderLen+checksumLen)
	out = littleEndian.AppendUint64(out, flaggedSeq)
	out = littleEndian.AppendUint64(out, uint64(timestamp))
	h := newHash(key)
	_, _ = h.Write(out[4:])                 // the checksum covers the sequence number and time
	out = littleEndian.AppendUint16(out, 0) // no subject
	return littleEndian.AppendUint64(out, h.Sum64())
}

// parse decodes buf, which must be exactly one record, into r. It reports whether the record is well-formed and its
// checksum under h is correct.
//
// The layout is: length (4 bytes), sequence number (8), time (8), subject length (2), subject, an optional header
// length (4) and header, payload, checksum (8).
func (r *record) parse(buf []byte, h hash.Hash64) bool {
	body := buf[recordHeaderLen : len(buf)-checksumLen]
	subjectLen := int(littleEndian.Uint16(buf[20:]))
	if subjectLen > len(body) {
		return false
	}

	seq := littleEndian.Uint64(buf[4:])
	*r = record{
		seq: seq &^ (erasedBit | tombstoneBit), time: int64(littleEndian.Uint64(buf[12:])),
		isMessage: seq != 0 && seq&(erasedBit|tombstoneBit) == 0,
		subject:   body[:subjectLen], size: int64(len(buf)), checksum: littleEndian.Uint64(buf[len(buf)-checksumLen:]),
	}

	body = body[subjectLen:]
	headerLen := 0
	if littleEndian.Uint32(buf)&hasHeadersBit != 0 {
		if len(body) < 4 || int64(littleEndian.Uint32(body)) > int64(len(body)-4) {
			return false
		}
		headerLen = int(littleEndian.Uint32(body))
		body = body[4:]
	}
	r.header = body[:headerLen]
	r.payload = body[headerLen:]

	// The checksum covers everything except the length fields.
	h.Reset()
	_, _ = h.Write(buf[4:20])
	_, _ = h.Write(r.subject)
	_, _ = h.Write(body)
	return h.Sum64() == r.checksum
}

// decoder reads little-endian integers and varints from a buffer. A read past the end returns zero and sets failed.
type decoder struct {
	data   []byte
	failed bool
}

// take consumes the next n bytes. After a failure it returns 8 zero bytes, enough for any fixed-size integer.
func (d *decoder) take(n uint64) []byte {
	if d.failed || n > uint64(len(d.data)) {
		d.failed = true
		return make([]byte, 8)
	}
	out := d.data[:n]
	d.data = d.data[n:]
	return out
}

func (d *decoder) u8() byte    { return d.take(1)[0] }
func (d *decoder) u16() uint64 { return uint64(littleEndian.Uint16(d.take(2))) }
func (d *decoder) u32() uint64 { return uint64(littleEndian.Uint32(d.take(4))) }
func (d *decoder) u64() uint64 { return littleEndian.Uint64(d.take(8)) }

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.data)
	if d.failed || n <= 0 {
		d.failed = true
		return 0
	}
	d.data = d.data[n:]
	return v
}

func (d *decoder) varint() int64 {
	v, n := binary.Varint(d.data)
	if d.failed || n <= 0 {
		d.failed = true
		return 0
	}
	d.data = d.data[n:]
	return v
}

// snapshot is a Raft snapshot. For a stream, it lists the messages that the replica had at that log entry. The server
// syncs those messages before it writes the snapshot. The zero value means that there is no snapshot.
type snapshot struct {
	path  string
	file  fileInfo
	term  uint64 // of the last log entry that the snapshot replaces
	index uint64 // of that entry
	state []byte // the raw state, for a consumer's group or the meta group

	firstSeq, lastSeq uint64
	deleted           []SeqRange // ranges of removed messages, sorted
}

// SeqRange is an inclusive range of sequence numbers.
type SeqRange struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// isRemoved reports whether the snapshot says that a message was removed.
func (s *snapshot) isRemoved(seq uint64) bool {
	_, found := slices.BinarySearchFunc(s.deleted, seq, func(r SeqRange, seq uint64) int {
		switch {
		case r.Last < seq:
			return -1
		case r.First > seq:
			return 1
		}
		return 0
	})
	return found || seq < s.firstSeq
}

// countAfter returns how many messages follow the sequence number after, up to last. It leaves out the ranges that the
// snapshot lists as removed, which in a restored room include far more numbers than there ever were messages.
func (s *snapshot) countAfter(after, last uint64) int64 {
	after = max(after, max(s.firstSeq, 1)-1)
	count := last - min(last, after)
	for _, r := range s.deleted {
		if from, to := max(r.First, after+1), min(r.Last, last); from <= to {
			count -= to - from + 1
		}
	}
	return int64(count)
}

// newestLiveSeq returns the highest sequence number that the snapshot doesn't list as removed, or 0 if there is none.
func (s *snapshot) newestLiveSeq() uint64 {
	seq := s.lastSeq

	// If the final range of removed messages includes seq, step back to just before that range. max prevents an
	// underflow.
	if last := len(s.deleted) - 1; last >= 0 && s.deleted[last].First <= seq && seq <= s.deleted[last].Last {
		seq = max(s.deleted[last].First, 1) - 1
	}

	if seq < s.firstSeq {
		return 0
	}
	return seq
}

// parseSnapshot parses the contents of a Raft group's snapshot file. isStream says that the group replicates a stream,
// rather than a consumer or the JetStream metadata. It returns errBadChecksum if the file is corrupt, or
// errUnknownFormat if it cannot be decoded.
func parseSnapshot(group string, data []byte, isStream bool) (snapshot, error) {
	body, ok := verifyChecksum(group, data)
	if !ok {
		return snapshot{}, errBadChecksum
	}

	d := decoder{data: body}
	s := snapshot{term: d.u64(), index: d.u64()}
	d.take(d.u32()) // peers
	if isStream {
		s.parseStreamState(&d)
	} else {
		s.state = d.data // the metadata, or a consumer's state, is kept undecoded
	}
	if d.failed {
		return snapshot{}, errUnknownFormat
	}
	return s, nil
}

// parseStreamState decodes the part of a stream's Raft snapshot that says which messages exist: the first and last
// sequence numbers, and the removed messages in between. An unknown format sets d.failed.
func (s *snapshot) parseStreamState(d *decoder) {
	const (
		streamMagic        = 42
		plainVersion       = 1
		versionWithSources = 2 // with the server's feature flag js_snapshot_sources
	)

	magic := d.u8()
	version := d.u8()
	if magic != streamMagic || (version != plainVersion && version != versionWithSources) {
		d.failed = true
	}

	d.uvarint() // messages
	d.uvarint() // bytes
	s.firstSeq = d.uvarint()
	s.lastSeq = d.uvarint()
	d.uvarint() // failed writes
	if version == versionWithSources {
		for sources := d.uvarint(); sources > 0 && !d.failed; sources-- {
			d.take(d.uvarint()) // name
			d.uvarint()         // position
			d.take(d.uvarint()) // identity
		}
	}

	d.uvarint() // deleted messages
	for len(d.data) > 0 && !d.failed {
		s.parseDeleted(d)
	}
	s.sortDeleted()
}

// parseDeleted decodes one group of removed messages, and adds it to s.deleted. nats-server encodes a group either as a
// range, or as a set: a tree whose nodes each hold a bitmap of sequence numbers.
func (s *snapshot) parseDeleted(d *decoder) {
	const (
		rangeMagic = 33
		setMagic   = 22
		setVersion = 2
		setWords   = 32 // 64-bit words in each node of a set
	)

	switch magic := d.u8(); {
	case magic == rangeMagic:
		if first, count := d.uvarint(), d.uvarint(); count > 0 {
			s.addDeleted(first, first+count-1)
		}
	case magic == setMagic && d.u8() == setVersion:
		nodes := d.u32()
		d.u32() // size
		for ; nodes > 0 && !d.failed; nodes-- {
			base := d.u64()
			for word := range uint64(setWords) {
				for seq, bits := base+64*word, d.u64(); bits != 0; seq, bits = seq+1, bits>>1 {
					if bits&1 != 0 {
						s.addDeleted(seq, seq)
					}
				}
			}
			d.u16() // height
		}
	default:
		d.failed = true
	}
}

// sortDeleted sorts and merges the ranges of removed messages after decoding. They are not decoded in order:
// nats-server stores some as plain ranges and others as a tree of bitmaps, and the two may overlap.
func (s *snapshot) sortDeleted() {
	unsorted := s.deleted
	slices.SortFunc(unsorted, func(a, b SeqRange) int { return cmp.Compare(a.First, b.First) })
	s.deleted = nil
	for _, r := range unsorted {
		s.addDeleted(r.First, r.Last) // merges r into the previous range if they touch
	}
}

// addDeleted appends a range of removed messages, or extends the previous range if the new one starts within or
// directly after it.
func (s *snapshot) addDeleted(first, last uint64) {
	if n := len(s.deleted) - 1; n >= 0 && s.deleted[n].First <= first && first <= s.deleted[n].Last+1 {
		s.deleted[n].Last = max(s.deleted[n].Last, last)
		return
	}
	s.deleted = append(s.deleted, SeqRange{first, last})
}

// parseIndex returns the last sequence number in the index.db of the named stream or Raft group. It returns 0 if the
// index is from a newer server or was torn by a crash, and errBadChecksum if it is otherwise corrupt.
func parseIndex(name string, data []byte) (lastSeq uint64, err error) {
	const (
		sector          = 512
		indexMagic      = 11
		maxIndexVersion = 4
	)

	body, ok := verifyChecksum(name, data)
	if !ok {
		// The server writes this file in place and without a sync, so a crash may leave it empty, truncated at a sector
		// boundary, or with zeros in its last sector. In all three cases, only zeros or nothing follow the last
		// boundary.
		if len(bytes.Trim(data[len(data)/sector*sector:], "\x00")) == 0 {
			return 0, nil
		}
		return 0, errBadChecksum
	}

	d := decoder{data: body}
	if magic, version := d.u8(), d.u8(); magic != indexMagic || version > maxIndexVersion {
		return 0, nil
	}

	for range 4 { // messages, bytes, first sequence and its time
		d.uvarint()
	}
	return d.uvarint(), nil
}

// commitIndex returns the Raft commit index that the log entry r recorded when it was written.
func commitIndex(r *record) uint64 {
	d := decoder{data: r.payload}
	d.take(16) // leader, term
	return min(d.u64(), r.seq-1)
}

// entryTerm returns the Raft term of a log entry.
func entryTerm(r *record) uint64 {
	d := decoder{data: r.payload}
	d.take(8) // leader
	return d.u64()
}

// eachOperation calls visit with the op code and data of each operation in the Raft log entry r. It reports whether
// those operations are all that the entry does, which is not the case if the entry is malformed or contains a snapshot.
func eachOperation(r *record, visit func(op byte, data []byte)) (isComplete bool) {
	const (
		normalEntry      = 0
		oldSnapshotEntry = 1
		snapshotEntry    = 6
	)

	d := decoder{data: r.payload}
	d.take(40) // leader, term, commit, previous term and index

	isComplete = true
	for n := d.u16(); n > 0 && !d.failed; n-- {
		entry := decoder{data: d.take(d.u32())}
		switch entry.u8() {
		case normalEntry:
			op := entry.u8()
			visit(op, entry.data)
		case oldSnapshotEntry, snapshotEntry:
			isComplete = false
		}
	}
	return isComplete && !d.failed
}

// isValidPeersFile reports whether data has the format of a peers.idx file, which has no checksum.
func isValidPeersFile(data []byte) bool {
	const maxServers = 255
	d := decoder{data: data}
	clusterSize := d.u32()
	peerCount := d.u32()
	d.take(8 * peerCount) // the peers' IDs
	return !d.failed && clusterSize >= 1 && clusterSize <= maxServers && len(d.data) <= 2
}
