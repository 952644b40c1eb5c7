package backup

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"

	"github.com/klauspost/compress/s2"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// This file counts and checks the messages in the records of a backup.

// batchBytes is the size from which the collected messages are written as one record of a backup.
const batchBytes = 256 << 10

// readBatch calls each for the messages in one record of a backup: entries, compressed as one S2 block.
func readBatch(block []byte, each func(streamio.Message) error) error {
	if size, err := s2.DecodedLen(block); err == nil && size > 2*batchBytes+streamio.MaxMessageBytes {
		return streamio.ErrMessageTooLarge
	}
	entries, err := s2.Decode(nil, block)
	if err != nil {
		return err
	}
	for r := bytes.NewBuffer(entries); r.Len() > 0; {
		e, err := streamio.ReadMessage(r)
		if err != nil {
			return fmt.Errorf("a stream message cannot be read: %w", err)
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
	scratch     []byte
}

func newTally() *tally {
	return &tally{hash: sha256.New()}
}

// add returns an error if the message is out of order, because nats-server would refuse to restore it.
func (t *tally) add(e streamio.Message) error {
	if e.Seq <= t.last {
		return fmt.Errorf("the stream's messages are out of order: message %d comes after message %d", e.Seq, t.last)
	}
	if t.messages == 0 {
		t.first = e.Seq
	}
	t.messages++
	t.bytes += e.StoredBytes()
	t.last = e.Seq
	t.sizes.stored = max(t.sizes.stored, e.Size())
	if e.Size() > t.sizes.published {
		t.sizes.published = max(t.sizes.published, streamio.WithoutSource(e).Size())
	}
	t.scratch = streamio.WithoutSourceIdentity(e).AppendHead(t.scratch[:0]) // a restore may remove the origin's identity
	t.hash.Write(t.scratch)
	t.hash.Write(e.Data)
	return nil
}

func (t *tally) digest() string { return hex.EncodeToString(t.hash.Sum(nil)) }
