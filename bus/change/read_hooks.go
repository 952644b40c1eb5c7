package change

import (
	"context"
	"encoding/json"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/quorum"
	"unibus.internal/bus/stream"
)

// RewindTTL is the minimum time for which a record written by [Rewound] is kept.
const RewindTTL = bus.MaxInviteTTL

// rewindRecord records which stream a read token's cursor refers to. Stream is that stream's creation time.
type rewindRecord struct {
	V      int       `json:"v"`
	Stream time.Time `json:"stream"`
}

// HasRewound reports whether the cursor of the read token with the key hook has been reset for the restored room stream
// that was created at streamCreated. See [Rewound].
func HasRewound(ctx context.Context, s *Store, hook bus.UserKey, streamCreated time.Time) (bool, error) {
	msg, err := s.Last(ctx, stream.Rewinds, hook.Hex())
	if err != nil {
		return false, bus.E(bus.Unavailable, "%s: can't load the read token's saved position: %w", quorum.Fault(err), err)
	}
	var record rewindRecord
	return msg != nil && json.Unmarshal(msg.Data, &record) == nil && record.Stream.Equal(streamCreated), nil
}

// Rewound records that the reader of a read token has moved its cursor back after the token's room was restored from a
// backup. hook is the token's key. From then on, the reader's sequence numbers refer to the restored stream, which was
// created at streamCreated.
func Rewound(ctx context.Context, s *Store, hook bus.UserKey, streamCreated time.Time) error {
	if err := requireLevel(s.State(), stream.Level8, "cursors of read hooks need"); err != nil {
		return err
	}

	value, err := json.Marshal(rewindRecord{1, streamCreated.UTC()}) // 1 is the record's version
	if err != nil {
		return bus.E(bus.Internal, "encode the cursor of a hook: %w", err)
	}

	a := s.newAttempt()
	defer a.End()
	if err := a.Put(ctx, stream.Rewinds, hook.Hex(), value); err != nil {
		return bus.E(bus.Unavailable, "can't save the read token's position: %w", err)
	}
	return nil
}
