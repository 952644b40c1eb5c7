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

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file reads the snapshots of nats-server before 2.15, which are tar archives of a stream's directory.
//
// Each file msgs/N.blk is a series of records. A record has a head (its length, sequence, timestamp and subject
// length), the subject, optionally the header length and the header, the data, and a checksum. The file also contains
// deleted messages, and only the server knows which those are.

const (
	recordHeadBytes = 22
	checksumBytes   = 8
	maxRecordBytes  = 65 << 20
	hasHeaderBit    = 1 << 31
	// noMessageBits are flags in the sequence of a record that is not a message: an erased record, or a marker that
	// another message was deleted.
	noMessageBits = 1<<63 | 1<<62

	maxConsumerStateBytes = 16 << 20
)

var errDamagedRecord = errors.New("a record is damaged")

// forEachFile calls each for every file in r, a stream snapshot in tar format. It fails if the archive is truncated, or
// if the server put an error report in it.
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
			text, _ := io.ReadAll(io.LimitReader(files, 200)) // the beginning is enough
			return fmt.Errorf("the old cluster's server aborted the stream snapshot: %s", text)
		}
		// A server on Windows writes the paths of consumers with backslashes.
		if err := each(strings.ReplaceAll(file.Name, `\`, "/"), files); err != nil {
			return err
		}
	}
}

// readBlocks calls each for every message in r, a tar snapshot of the named stream. That includes some deleted
// messages, which the caller must filter out.
func readBlocks(r io.Reader, stream string, each func(snapshot.Message) error) error {
	return forEachFile(r, func(name string, content io.Reader) error {
		index, isBlock := strings.CutSuffix(path.Base(name), ".blk")
		if !isBlock || path.Dir(name) != "msgs" {
			return nil
		}

		// nats-server derives each block's checksum key from the stream name and the block's index.
		key := sha256.Sum256([]byte(stream + "-" + index))
		checksum, _ := highwayhash.New64(key[:]) // can't fail: the key has the right length
		for records := bufio.NewReader(content); ; {
			m, err := readRecord(records, checksum)
			switch {
			case errors.Is(err, io.EOF):
				return nil
			case err != nil:
				return fmt.Errorf("%s of the snapshot: %w", name, err)
			case m.Seq == 0: // not a message
				continue
			}
			if err := each(m); err != nil {
				return err
			}
		}
	})
}

// readRecord reads the next record from one of nats-server's message block files, and verifies its checksum. If the
// record is not a message, the result has sequence 0. It returns io.EOF only between records.
func readRecord(r io.Reader, checksum hash.Hash64) (m snapshot.Message, err error) {
	// The head has the record length (4 bytes), sequence (8), timestamp (8) and subject length (2).
	var head [recordHeadBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return m, err
	}

	le := binary.LittleEndian
	length := int(le.Uint32(head[:]) &^ hasHeaderBit) // the top bit of the length says whether the message has a header
	subjectBytes := int(le.Uint16(head[20:]))
	if length > maxRecordBytes || length < recordHeadBytes+subjectBytes+checksumBytes {
		return m, errDamagedRecord
	}

	body := make([]byte, length-recordHeadBytes)
	if _, err := io.ReadFull(r, body); err != nil {
		return m, io.ErrUnexpectedEOF
	}

	seq := le.Uint64(head[4:])

	// Flags in the sequence mark an erased record, or a marker that another message was deleted.
	if seq&noMessageBits != 0 {
		return m, nil
	}

	// The body has the subject, optionally a 4-byte header length and the header, the data, and the checksum.
	checksumStart := len(body) - checksumBytes
	subject, content := body[:subjectBytes], body[subjectBytes:checksumStart]
	headerBytes := 0
	if le.Uint32(head[:])&hasHeaderBit != 0 {
		if len(content) < 4 || uint64(le.Uint32(content)) > uint64(len(content)-4) {
			return m, errDamagedRecord
		}
		headerBytes = int(le.Uint32(content))
		content = content[4:]
	}

	// The checksum covers the sequence, timestamp, subject, header and data.
	checksum.Reset()
	for _, part := range [][]byte{head[4:20], subject, content} {
		checksum.Write(part)
	}
	if !bytes.Equal(checksum.Sum(nil), body[checksumStart:]) {
		return m, errDamagedRecord
	}

	return snapshot.Message{
		Subject: string(subject), Seq: seq, Nanos: int64(le.Uint64(head[12:])), Header: content[:headerBytes], Data: content[headerBytes:],
	}, nil
}

// readConsumerFiles adds the state of each consumer in r, a tar snapshot, to states. It skips states that it can't
// decode.
func readConsumerFiles(r io.Reader, states map[string]jsapi.ConsumerState) error {
	return forEachFile(r, func(name string, content io.Reader) error {
		// nats-server keeps a consumer's state in obs/NAME/o.dat.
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

// decodeConsumerState decodes o.dat, the file in which nats-server stores a consumer's state. The file is a series of
// varints: the ack floor, the last delivery, the pending messages, and the redelivered messages. ok is false if it is
// malformed.
func decodeConsumerState(data []byte) (state jsapi.ConsumerState, ok bool) {
	const magicAndVersion = "\x16\x02"
	rest, ok := bytes.CutPrefix(data, []byte(magicAndVersion))
	r := bytes.NewReader(rest)

	// These helpers clear ok if the data is truncated or invalid.
	readUint := func() uint64 {
		n, err := binary.ReadUvarint(r)
		ok = ok && err == nil
		return n
	}
	readInt := func() int64 {
		n, err := binary.ReadVarint(r)
		ok = ok && err == nil
		return n
	}

	state.AckFloor = jsapi.SequencePair{Consumer: readUint(), Stream: readUint()}
	state.Delivered = jsapi.SequencePair{Consumer: readUint(), Stream: readUint()}

	// From here on, sequences are relative to the ack floor. Timestamps are in seconds, relative to baseTime.
	state.Pending = map[uint64]jsapi.PendingMessage{}
	if pending := readUint(); pending > 0 {
		baseTime := readInt()
		for ; ok && pending > 0; pending-- {
			seq := state.AckFloor.Stream + readUint()
			state.Pending[seq] = jsapi.PendingMessage{Sequence: state.AckFloor.Consumer + readUint(), Timestamp: (baseTime - readInt()) * int64(time.Second)}
		}
	}

	state.Redelivered = map[uint64]uint64{}
	for redelivered := readUint(); ok && redelivered > 0; redelivered-- {
		seq := state.AckFloor.Stream + readUint()
		state.Redelivered[seq] = readUint()
	}
	return state, ok
}
