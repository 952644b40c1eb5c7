package streamio

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"io"

	"github.com/klauspost/compress/s2"
)

// This file reads and writes the archive in which nats-server sends a snapshot of a stream, and takes one back. It is an S2 stream
// of archiveMagic, the entry state.json, an entry for each consumer and for each message, and an empty entry.

const (
	archiveMagic = "NATSARC1"
	// MaxMessageBytes is the largest max_payload of nats-server, with room for the subject.
	MaxMessageBytes = 65 << 20
)

// ErrMessageTooLarge refuses a size that no server writes.
var ErrMessageTooLarge = errors.New("a message is larger than nats-server allows")

// Message is a stored message. In an archive, one with sequence 0 is a file, and has its name as the subject.
type Message struct {
	Subject      string
	Nanos        int64 // when it was stored
	Seq          uint64
	Header, Data []byte
}

func (m Message) isEnd() bool { return m.Subject == "" && m.Seq == 0 }

// Size returns what counts towards max_payload and max_msg_size.
func (m Message) Size() int { return len(m.Header) + len(m.Data) }

// AppendTo appends the message as an entry of an archive.
func (m Message) AppendTo(b []byte) []byte { return append(m.AppendHead(b), m.Data...) }

// AppendHead appends all of the entry that comes before its data.
func (m Message) AppendHead(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(m.Subject)))
	b = binary.AppendVarint(b, m.Nanos)
	b = binary.AppendUvarint(b, m.Seq)
	b = binary.AppendUvarint(b, uint64(len(m.Header)))
	b = binary.AppendUvarint(b, uint64(len(m.Data)))
	b = append(b, m.Subject...)
	return append(b, m.Header...)
}

// StoredBytes returns what one replica of the message counts towards the limits of its stream and account.
func (m Message) StoredBytes() int64 {
	const framing, headerFraming = 30, 4
	size := framing + len(m.Subject) + len(m.Data)
	if len(m.Header) > 0 {
		size += headerFraming + len(m.Header)
	}
	return int64(size)
}

type entrySource interface {
	io.Reader
	io.ByteReader
}

// ReadMessage reads one entry of an archive.
func ReadMessage(r entrySource) (m Message, err error) {
	nameSize, err := binary.ReadUvarint(r)
	if err != nil {
		return m, err
	}
	if m.Nanos, err = binary.ReadVarint(r); err != nil {
		return m, err
	}
	var headerSize, dataSize uint64
	for _, field := range []*uint64{&m.Seq, &headerSize, &dataSize} {
		if *field, err = binary.ReadUvarint(r); err != nil {
			return m, err
		}
	}
	size := nameSize + headerSize + dataSize
	if max(nameSize, headerSize, dataSize, size) > MaxMessageBytes {
		return m, ErrMessageTooLarge
	}
	body, err := readBody(r, int(size))
	if err != nil {
		return m, err
	}
	m.Subject = string(body[:nameSize])
	m.Header = body[nameSize : nameSize+headerSize]
	m.Data = body[nameSize+headerSize:]
	return m, nil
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
func readArchive(compressed io.Reader, each func(Message) error) error {
	return readEntries(bufio.NewReader(s2.NewReader(compressed)), func(m Message) error {
		if m.Seq == 0 {
			return nil
		}
		return each(m)
	})
}

// readEntries calls each for the files and messages of an archive that is not compressed.
func readEntries(r *bufio.Reader, each func(Message) error) error {
	magic := make([]byte, len(archiveMagic))
	if _, err := io.ReadFull(r, magic); err != nil {
		return fmt.Errorf("the snapshot is incomplete: %w", err)
	}
	if string(magic) != archiveMagic {
		return errors.New("the snapshot has an unknown format")
	}
	for {
		m, err := ReadMessage(r)
		switch {
		case err != nil:
			return fmt.Errorf("the snapshot is incomplete: %w", err)
		case m.isEnd():
			return nil
		}
		if err := each(m); err != nil {
			return err
		}
	}
}

// checksum tells whether two runs of messages within one process are the same, in a fraction of the time of SHA-256. Its seed is
// random, so nobody can craft messages that collide.
type checksum struct {
	seed maphash.Seed
	sum  uint64
}

func (c *checksum) add(m Message) {
	type link struct {
		before, seq, header, data uint64
		nanos                     int64
		name                      string
	}
	c.sum = maphash.Comparable(c.seed, link{c.sum, m.Seq, maphash.Bytes(c.seed, m.Header), maphash.Bytes(c.seed, m.Data), m.Nanos, m.Subject})
}
