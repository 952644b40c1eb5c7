package history

import (
	"context"
	"maps"
	"math"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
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

// readJobRoom calls visit for every message of a room that is used as a job queue, in order. It returns a summary of
// the read, with the number of messages and their first and last sequence.
//
// A plain read could miss a job. Say that the read covers sequences 1 to 100, and job 90 fails meanwhile. Message 90 is
// then deleted and replaced by a dead letter at 101, so the read sees neither. Retrying a dead letter replaces it in
// the same way. readJobRoom therefore goes on to read the newly added messages, until a pass finds no replacement, or
// up to maxTailReads times.
func readJobRoom(ctx context.Context, nc *nats.Conn, room bus.RoomID, visit func(stream.Record) error) (replica.Comparison, error) {
	summary, err := Read(ctx, nc, room, visit)
	if err != nil {
		return summary, err
	}

	// Replacements are recognized by their subject, which names the system key as the sender.
	systemPrefix := strings.TrimSuffix(protocol.StoreSubject(room, bus.SystemKey(), ">"), ">")
	for range maxTailReads {
		// Read from after the last message seen to the end of the stream.
		foundReplacement := false
		err := replica.ReadRange(ctx, nc, protocol.RoomStream(room), summary.LastSeq+1, math.MaxUint64, func(m stream.Message) error {
			foundReplacement = foundReplacement || strings.HasPrefix(m.Subject, systemPrefix)
			extendTo(&summary.Extent, m.Sequence)
			return visit(toRecord(m))
		})
		if err != nil || !foundReplacement {
			return summary, err
		}
	}
	return summary, nil
}
