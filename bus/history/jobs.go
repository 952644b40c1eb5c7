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

func isForJobs(c jetstream.StreamConfig) bool { return c.Metadata[jobsKey] != "" }

// forJobs returns the configuration of a room's stream that refuses new messages instead of dropping any.
func forJobs(c jetstream.StreamConfig) jetstream.StreamConfig {
	metadata := map[string]string{jobsKey: "true"}
	maps.Copy(metadata, c.Metadata)
	c.Metadata = metadata
	c.Discard = jetstream.DiscardNew
	c.MaxMsgs = -1
	c.MaxAge = 0
	return c
}

// maxTailReads limits how often readJobRoom follows a room in which jobs keep failing.
const maxTailReads = 5

// readJobRoom is Read for a job room. A job that fails during the read is replaced by its dead letter, and a dead letter by its retry.
// The old message is then gone, and the new one is past the end of the read. So readJobRoom also reads what the nodes have added
// meanwhile, until there is nothing new.
func readJobRoom(ctx context.Context, nc *nats.Conn, room bus.RoomID, each func(stream.Record) error) (replica.Comparison, error) {
	out, err := Read(ctx, nc, room, each)
	fromNodes := strings.TrimSuffix(bus.StoreSubject(room, bus.SystemKey(), ">"), ">")
	mayHaveMoved := true
	for range maxTailReads {
		if err != nil || !mayHaveMoved {
			break
		}
		mayHaveMoved = false
		err = replica.ReadRange(ctx, nc, bus.RoomStream(room), out.LastSeq+1, math.MaxUint64, func(m stream.Message) error {
			mayHaveMoved = mayHaveMoved || strings.HasPrefix(m.Subject, fromNodes)
			if out.Messages++; out.Messages == 1 {
				out.FirstSeq = m.Sequence
			}
			out.LastSeq = m.Sequence
			return each(toRecord(m))
		})
	}
	return out, err
}
