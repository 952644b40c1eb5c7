package backup

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"hash/maphash"
	"io"

	"github.com/klauspost/compress/s2"
)

// This file reads and writes the archive in which nats-server sends a snapshot of a stream, and takes one back. It is an S2 stream
// of archiveMagic, the entry state.json, an entry for each consumer and for each message, and an empty entry.

const (
	archiveMagic = "NATSARC1"
	// maxEntryBytes is the largest max_payload of nats-server, with room for the subject.
	maxEntryBytes = 65 << 20
	// batchBytes is the size from which the collected messages are written as one record of a backup.
	batchBytes = 256 << 10
)

var errEntryTooLarge = errors.New("a message is larger than nats-server allows")

// entry is a message, or with sequence 0 a file of the archive.
type entry struct {
	name         string // the subject of a message
	nanos        int64  // when it was stored
	seq          uint64
	header, data []byte
}

func (e entry) isEnd() bool { return e.name == "" && e.seq == 0 }

// size returns what counts towards max_payload and max_msg_size.
func (e entry) size() int { return len(e.header) + len(e.data) }

func (e entry) appendTo(b []byte) []byte { return append(e.appendHead(b), e.data...) }

// appendHead appends all of the entry that comes before its data.
func (e entry) appendHead(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(e.name)))
	b = binary.AppendVarint(b, e.nanos)
	b = binary.AppendUvarint(b, e.seq)
	b = binary.AppendUvarint(b, uint64(len(e.header)))
	b = binary.AppendUvarint(b, uint64(len(e.data)))
	b = append(b, e.name...)
	return append(b, e.header...)
}

// storedBytes returns what one replica of the message counts towards the limits of its stream and account.
func (e entry) storedBytes() int64 {
	const framing, headerFraming = 30, 4
	size := framing + len(e.name) + len(e.data)
	if len(e.header) > 0 {
		size += headerFraming + len(e.header)
	}
	return int64(size)
}

type entrySource interface {
	io.Reader
	io.ByteReader
}

func readEntry(r entrySource) (e entry, err error) {
	nameSize, err := binary.ReadUvarint(r)
	if err != nil {
		return e, err
	}
	if e.nanos, err = binary.ReadVarint(r); err != nil {
		return e, err
	}
	var headerSize, dataSize uint64
	for _, field := range []*uint64{&e.seq, &headerSize, &dataSize} {
		if *field, err = binary.ReadUvarint(r); err != nil {
			return e, err
		}
	}
	size := nameSize + headerSize + dataSize
	if max(nameSize, headerSize, dataSize, size) > maxEntryBytes {
		return e, errEntryTooLarge
	}
	body, err := readBody(r, int(size))
	if err != nil {
		return e, err
	}
	e.name = string(body[:nameSize])
	e.header = body[nameSize : nameSize+headerSize]
	e.data = body[nameSize+headerSize:]
	return e, nil
}

// readBody returns the next bytes of r, without copying them if r is in memory.
func readBody(r entrySource, size int) ([]byte, error) {
	if held, ok := r.(*bytes.Buffer); ok && held.Len() >= size {
		return held.Next(size), nil
	}
	body := make([]byte, size)
	_, err := io.ReadFull(r, body)
	return body, err
}

// readArchive calls each for the messages of a snapshot. It returns nil only if the snapshot is whole.
func readArchive(compressed io.Reader, each func(entry) error) error {
	return readEntries(bufio.NewReader(s2.NewReader(compressed)), func(e entry) error {
		if e.seq == 0 {
			return nil
		}
		return each(e)
	})
}

// readEntries calls each for the files and messages of an archive that is not compressed.
func readEntries(r *bufio.Reader, each func(entry) error) error {
	magic := make([]byte, len(archiveMagic))
	if _, err := io.ReadFull(r, magic); err != nil {
		return fmt.Errorf("the snapshot is incomplete: %w", err)
	}
	if string(magic) != archiveMagic {
		return errors.New("the snapshot has an unknown format")
	}
	for {
		e, err := readEntry(r)
		switch {
		case err != nil:
			return fmt.Errorf("the snapshot is incomplete: %w", err)
		case e.isEnd():
			return nil
		}
		if err := each(e); err != nil {
			return err
		}
	}
}

// readBatch calls each for the messages in one record of a backup: entries, compressed as one S2 block.
func readBatch(block []byte, each func(entry) error) error {
	if size, err := s2.DecodedLen(block); err == nil && size > 2*batchBytes+maxEntryBytes {
		return errEntryTooLarge
	}
	entries, err := s2.Decode(nil, block)
	if err != nil {
		return err
	}
	for r := bytes.NewBuffer(entries); r.Len() > 0; {
		e, err := readEntry(r)
		if err != nil {
			return fmt.Errorf("a message cannot be read: %w", err)
		}
		if err := each(e); err != nil {
			return err
		}
	}
	return nil
}

// messageSizes are the sizes of a stream's largest messages, with their headers.
type messageSizes struct {
	stored    int
	published int // without the header that a stream with sources adds
}

// tally counts and hashes the messages of one stream.
type tally struct {
	messages    uint64
	bytes       int64
	first, last uint64
	sizes       messageSizes
	hash        hash.Hash
	checksum    checksum
	scratch     []byte
}

func newTally() *tally {
	return &tally{hash: sha256.New(), checksum: checksum{seed: maphash.MakeSeed()}}
}

// add returns an error if the message is out of order, because nats-server would refuse to restore it.
func (t *tally) add(e entry) error {
	if e.seq <= t.last {
		return fmt.Errorf("message %d comes after message %d", e.seq, t.last)
	}
	if t.messages == 0 {
		t.first = e.seq
	}
	t.messages++
	t.bytes += e.storedBytes()
	t.last = e.seq
	t.sizes.stored = max(t.sizes.stored, e.size())
	if e.size() > t.sizes.published {
		t.sizes.published = max(t.sizes.published, withoutSource(e).size())
	}
	t.scratch = withoutSourceIdentity(e, anyOrigin).appendHead(t.scratch[:0]) // a restore may remove the origin's identity
	t.hash.Write(t.scratch)
	t.hash.Write(e.data)
	t.checksum.add(e)
	return nil
}

func (t *tally) digest() string { return hex.EncodeToString(t.hash.Sum(nil)) }

// checksum tells whether two runs of messages within one process are the same, in a fraction of the time of SHA-256. Its seed is
// random, so nobody can craft messages that collide.
type checksum struct {
	seed maphash.Seed
	sum  uint64
}

func (c *checksum) add(e entry) {
	type link struct {
		before, seq, header, data uint64
		nanos                     int64
		name                      string
	}
	header := withoutSourceIdentity(e, anyOrigin).header // a restore may remove the origin's identity
	c.sum = maphash.Comparable(c.seed, link{c.sum, e.seq, maphash.Bytes(c.seed, header), maphash.Bytes(c.seed, e.data), e.nanos, e.name})
}
