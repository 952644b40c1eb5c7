package backup

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"

	"github.com/klauspost/compress/s2"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/snapshot"
)

// This file counts and checks the stream messages in a backup's records.

// batchBytes is the size at which collected messages are written as one record of a backup.
const batchBytes = 256 << 10

// readBatch calls each for every message in one backup record. The record is an S2 block of snapshot archive entries.
func readBatch(block []byte, each func(snapshot.Message) error) error {
	// Reject a block that is larger than any batch, before allocating memory for it.
	if size, err := s2.DecodedLen(block); err == nil && size > 2*batchBytes+snapshot.MaxMessageBytes {
		return snapshot.ErrMessageTooLarge
	}
	entries, err := s2.Decode(nil, block)
	if err != nil {
		return err
	}

	for r := bytes.NewBuffer(entries); r.Len() > 0; {
		m, err := snapshot.ReadMessage(r)
		if err != nil {
			return fmt.Errorf("a stream message cannot be read: %w", err)
		}
		if err := each(m); err != nil {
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
	scratch     []byte
}

func newTally() *tally {
	return &tally{hash: sha256.New()}
}

// add includes m in the stream's totals and digest. It returns an error if m is out of order, because nats-server would
// refuse to restore it.
func (t *tally) add(m snapshot.Message) error {
	if m.Seq <= t.last {
		return fmt.Errorf("the stream's messages are out of order: message %d comes after message %d", m.Seq, t.last)
	}

	if t.messages == 0 {
		t.first = m.Seq
	}
	t.messages++
	t.bytes += m.StoredBytes()
	t.last = m.Seq

	// Track the size of the largest message, both as stored and as published. A stream with sources adds a
	// Nats-Stream-Source header to each message, and WithoutSourceHeader removes it. The if only saves that work for messages
	// that can't be the largest.
	t.sizes.stored = max(t.sizes.stored, m.Size())
	if m.Size() > t.sizes.published {
		t.sizes.published = max(t.sizes.published, streamio.WithoutSourceHeader(m).Size())
	}

	// Hash the message in its archive format: first everything up to the data (AppendHead), and then the data. The
	// digest must still match after a restore. So leave out the one part of that header that a restore may remove, the
	// ID of the origin stream.
	t.scratch = streamio.WithoutSourceIdentity(m).AppendHead(t.scratch[:0])
	t.hash.Write(t.scratch)
	t.hash.Write(m.Data)
	return nil
}

func (t *tally) digest() string { return hex.EncodeToString(t.hash.Sum(nil)) }
