// Package snapshot reads and writes nats-server's snapshot archive, which is used both to download and to restore a
// stream, and uploads such an archive.
//
// The archive is S2-compressed. It contains a magic string, the entry state.json, an entry for each consumer and for
// each message, and a final empty entry.
package snapshot

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/s2"
)

const (
	archiveMagic = "NATSARC1"
	// MaxMessageBytes is the largest max_payload of nats-server, with room for the subject.
	MaxMessageBytes = 65 << 20
)

// ErrMessageTooLarge means that an archive entry claims a size that no server would write.
var ErrMessageTooLarge = errors.New("a message is larger than nats-server allows")

// Message is a stored message. In an archive, an entry with sequence 0 is a file, and its Subject is the file name.
type Message struct {
	Subject      string
	Nanos        int64 // when the message was stored, in Unix nanoseconds
	Seq          uint64
	Header, Data []byte
}

func (m Message) isEnd() bool { return m.Subject == "" && m.Seq == 0 }

// Size returns what counts towards max_payload and max_msg_size.
func (m Message) Size() int { return len(m.Header) + len(m.Data) }

// AppendTo appends the message as an entry of an archive.
func (m Message) AppendTo(b []byte) []byte { return append(m.AppendHead(b), m.Data...) }

// AppendHead appends the message's archive entry to b, except for the Data that ends the entry.
func (m Message) AppendHead(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(m.Subject)))
	b = binary.AppendVarint(b, m.Nanos)
	b = binary.AppendUvarint(b, m.Seq)
	b = binary.AppendUvarint(b, uint64(len(m.Header)))
	b = binary.AppendUvarint(b, uint64(len(m.Data)))
	b = append(b, m.Subject...)
	return append(b, m.Header...)
}

// StoredBytes returns how many bytes one replica of the message counts towards the limits of its stream and account.
func (m Message) StoredBytes() int64 {
	const framing, headerFraming = 30, 4 // overhead in nats-server's file store, in bytes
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

// ReadMessage reads one entry of a snapshot archive, in the format that [Message.AppendTo] writes.
func ReadMessage(r entrySource) (m Message, err error) {
	subjectSize, err := binary.ReadUvarint(r)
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

	size := subjectSize + headerSize + dataSize

	// Check each size as well as the sum, which may have overflowed.
	if max(subjectSize, headerSize, dataSize, size) > MaxMessageBytes {
		return m, ErrMessageTooLarge
	}

	body, err := readBody(r, int(size))
	if err != nil {
		return m, err
	}

	m.Subject = string(body[:subjectSize])
	m.Header = body[subjectSize : subjectSize+headerSize]
	m.Data = body[subjectSize+headerSize:]
	return m, nil
}

// readBody returns the next bytes of r, without copying them if r is in memory.
func readBody(r entrySource, size int) ([]byte, error) {
	if buffer, ok := r.(*bytes.Buffer); ok && buffer.Len() >= size {
		return buffer.Next(size), nil
	}
	body := make([]byte, size)
	_, err := io.ReadFull(r, body)
	return body, err
}

// ReadArchive decompresses a snapshot and calls each for every message. It returns nil only if the snapshot is
// complete.
func ReadArchive(compressed io.Reader, each func(Message) error) error {
	return ReadEntries(bufio.NewReader(s2.NewReader(compressed)), func(m Message) error {
		if m.Seq == 0 { // a file, not a message
			return nil
		}
		return each(m)
	})
}

// IsArchive reports whether r, a decompressed snapshot, has this package's format. A server before 2.15 sends a tar file
// instead. It consumes nothing.
func IsArchive(r *bufio.Reader) bool {
	magic, _ := r.Peek(len(archiveMagic)) // if Peek fails, the next read reports the error
	return string(magic) == archiveMagic
}

// ReadEntries calls each for every file and message in a decompressed snapshot archive. It returns an error if the
// archive ends before its end marker.
func ReadEntries(r *bufio.Reader, each func(Message) error) error {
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
