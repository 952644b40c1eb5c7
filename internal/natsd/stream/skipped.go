package stream

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// SkippedKey is the metadata key that lists the sequence numbers which restores have skipped in a room's stream, as
// bus.Sequences. It is written from Level13 on.
const SkippedKey = "unibus-skipped"

// Skipped returns the sequence numbers that a room's stream has passed over, because an earlier stream of the room may
// have used them. They aren't lost messages. There can be 10^15 of them, so never iterate over them.
func Skipped(config jetstream.StreamConfig) bus.Sequences {
	beforeStart := bus.SequenceRange(1, max(config.FirstSeq, 1)-1)
	return beforeStart.Union(bus.Sequences(config.Metadata[SkippedKey]))
}

// ServerTime returns the time by the clock of a server. The nodes check each other's clocks, whereas nobody checks that
// of an operator's workstation. nc must be connected to the account CTRL. Errors have the code bus.Unavailable.
func ServerTime(ctx context.Context, nc *nats.Conn) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, APITimeout)
	defer cancel()
	s, err := Find(ctx, JetStream(nc), Name(Users))
	if err != nil {
		return time.Time{}, bus.E(bus.Unavailable, "cannot read the cluster's clock: %w", err).WithHint("repeat the command")
	}
	return s.CachedInfo().TimeStamp, nil
}
