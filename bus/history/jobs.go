package history

import (
	"context"
	"maps"
	"math"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

// jobsKey is the metadata key that marks the stream of a job room.
const jobsKey = "unibus-jobs"

func isJobStream(c jetstream.StreamConfig) bool { return c.Metadata[jobsKey] != "" }

// withJobSettings returns c adapted for a job room (a room used as a job queue). Such a stream has no age or count
// limit, and rejects new messages when it is full instead of dropping old ones.
func withJobSettings(c jetstream.StreamConfig) jetstream.StreamConfig {
	metadata := map[string]string{jobsKey: "true"}
	maps.Copy(metadata, c.Metadata)
	c.Metadata = metadata
	c.Discard = jetstream.DiscardNew
	c.MaxMsgs = -1
	c.MaxAge = 0
	return c
}

// maxTailReads limits the extra reads of readJobRoom, which would otherwise never finish while jobs keep failing.
const maxTailReads = 5

// readJobRoom passes every message of a job room (a room used as a job queue) to each, in order.
//
// A job that fails during the read is replaced by its dead letter, and a dead letter by its retry. The old message is
// then gone, and the new one is past the end of the read. So readJobRoom also reads the messages added in the meantime,
// and repeats that while they include such replacements, up to maxTailReads times.
func readJobRoom(ctx context.Context, nc *nats.Conn, room bus.RoomID, each func(stream.Record) error) (replica.Comparison, error) {
	comparison, err := Read(ctx, nc, room, each)

	// Dead letters and retries are written by the nodes, with the system key as their sender.
	systemPrefix := strings.TrimSuffix(bus.StoreSubject(room, bus.SystemKey(), ">"), ">")
	mayHaveMoved := true
	for range maxTailReads {
		if err != nil || !mayHaveMoved {
			break
		}

		mayHaveMoved = false
		err = replica.ReadRange(ctx, nc, bus.RoomStream(room), comparison.LastSeq+1, math.MaxUint64, func(m stream.Message) error {
			mayHaveMoved = mayHaveMoved || strings.HasPrefix(m.Subject, systemPrefix)
			if comparison.Messages++; comparison.Messages == 1 {
				comparison.FirstSeq = m.Sequence
			}
			comparison.LastSeq = m.Sequence
			return each(toRecord(m))
		})
	}
	return comparison, err
}
