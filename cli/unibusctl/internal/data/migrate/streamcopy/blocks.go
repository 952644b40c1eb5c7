package streamcopy

import (
	"archive/tar"
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"path"
	"strings"
	"time"

	"github.com/minio/highwayhash"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file reads the snapshots of nats-server before 2.15, which are the files of a stream's directory.
//
// A file msgs/N.blk has records: their length, sequence, time and the length of the subject; the subject; perhaps the length of the header
// and the header; the data; a checksum. The file also has deleted messages, and only the server knows which they are.

const (
	recordHeadBytes = 22
	checksumBytes   = 8
	maxRecordBytes  = 65 << 20
	hasHeaderBit    = 1 << 31
	// noMessageBits are set in the sequence of a record that is not a message: an erased record, or a marker that
	// another message was deleted.
	noMessageBits = 1<<63 | 1<<62

	maxConsumerStateBytes = 16 << 20
)

var errDamagedRecord = errors.New("a record is damaged")

// forEachFile calls each for the files of a snapshot.
func forEachFile(r io.Reader, each func(name string, content io.Reader) error) error {
	files := tar.NewReader(r)
	for {
		file, err := files.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("the snapshot is incomplete: %w", err)
		case file.Name == "errors.txt":
			text, _ := io.ReadAll(io.LimitReader(files, 200)) // a part of it says enough
			return fmt.Errorf("the old cluster's server aborted the stream snapshot: %s", text)
		}
		// A server on Windows writes the paths of consumers with backslashes.
		if err := each(strings.ReplaceAll(file.Name, `\`, "/"), files); err != nil {
			return err
		}
	}
}

// readBlocks calls each for the messages in a snapshot of the named stream, also for some that were deleted.
func readBlocks(r io.Reader, stream string, each func(streamio.Message) error) error {
	return forEachFile(r, func(name string, content io.Reader) error {
		index, isBlock := strings.CutSuffix(path.Base(name), ".blk")
		if !isBlock || path.Dir(name) != "msgs" {
			return nil
		}
		key := sha256.Sum256([]byte(stream + "-" + index))
		checksum, _ := highwayhash.New64(key[:]) // the key has the right length
		for records := bufio.NewReader(content); ; {
			m, err := readRecord(records, checksum)
			switch {
			case errors.Is(err, io.EOF):
				return nil
			case err != nil:
				return fmt.Errorf("%s of the snapshot: %w", name, err)
			case m.Seq == 0:
				continue
			}
			if err := each(m); err != nil {
				return err
			}
		}
	})
}

// readRecord returns the next message, whose sequence is 0 if the record is not a message. It returns io.EOF only between records.
func readRecord(r io.Reader, checksum hash.Hash64) (m streamio.Message, err error) {
	var head [recordHeadBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return m, err
	}
	order := binary.LittleEndian
	length := int(order.Uint32(head[:]) &^ hasHeaderBit)
	subjectBytes := int(order.Uint16(head[20:]))
	if length > maxRecordBytes || length < recordHeadBytes+subjectBytes+checksumBytes {
		return m, errDamagedRecord
	}
	body := make([]byte, length-recordHeadBytes)
	if _, err := io.ReadFull(r, body); err != nil {
		return m, io.ErrUnexpectedEOF
	}
	seq := order.Uint64(head[4:])
	if seq&noMessageBits != 0 {
		return m, nil
	}
	end := len(body) - checksumBytes
	subject, content := body[:subjectBytes], body[subjectBytes:end]
	headerBytes := 0
	if order.Uint32(head[:])&hasHeaderBit != 0 {
		if len(content) < 4 || uint64(order.Uint32(content)) > uint64(len(content)-4) {
			return m, errDamagedRecord
		}
		headerBytes = int(order.Uint32(content))
		content = content[4:]
	}
	checksum.Reset()
	for _, part := range [][]byte{head[4:20], subject, content} {
		checksum.Write(part)
	}
	if !bytes.Equal(checksum.Sum(nil), body[end:]) {
		return m, errDamagedRecord
	}
	return streamio.Message{
		Subject: string(subject), Seq: seq, Nanos: int64(order.Uint64(head[12:])), Header: content[:headerBytes], Data: content[headerBytes:],
	}, nil
}

// readConsumerFiles adds the states of the consumers in a snapshot to states.
func readConsumerFiles(r io.Reader, states map[string]jsapi.ConsumerState) error {
	return forEachFile(r, func(name string, content io.Reader) error {
		if isState, _ := path.Match("obs/*/o.dat", name); !isState { // the pattern is valid
			return nil
		}
		data, err := io.ReadAll(io.LimitReader(content, maxConsumerStateBytes))
		if decoded, ok := decodeConsumerState(data); ok {
			states[path.Base(path.Dir(name))] = decoded
		}
		return err
	})
}

// decodeConsumerState reads the file o.dat: varints of the ack floor and the last delivery, and then the pending and the redelivered
// messages, counted from the ack floor.
func decodeConsumerState(data []byte) (s jsapi.ConsumerState, ok bool) {
	const magicAndVersion = "\x16\x02"
	rest, ok := bytes.CutPrefix(data, []byte(magicAndVersion))
	r := bytes.NewReader(rest)
	unsigned := func() uint64 {
		n, err := binary.ReadUvarint(r)
		ok = ok && err == nil
		return n
	}
	signed := func() int64 {
		n, err := binary.ReadVarint(r)
		ok = ok && err == nil
		return n
	}
	s.AckFloor = jsapi.SequencePair{Consumer: unsigned(), Stream: unsigned()}
	s.Delivered = jsapi.SequencePair{Consumer: unsigned(), Stream: unsigned()}
	s.Pending = map[uint64]jsapi.PendingMessage{}
	if pending := unsigned(); pending > 0 {
		base := signed()
		for ; ok && pending > 0; pending-- {
			seq := s.AckFloor.Stream + unsigned()
			s.Pending[seq] = jsapi.PendingMessage{Sequence: s.AckFloor.Consumer + unsigned(), Timestamp: (base - signed()) * int64(time.Second)}
		}
	}
	s.Redelivered = map[uint64]uint64{}
	for redelivered := unsigned(); ok && redelivered > 0; redelivered-- {
		seq := s.AckFloor.Stream + unsigned()
		s.Redelivered[seq] = unsigned()
	}
	return s, ok
}
