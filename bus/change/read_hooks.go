package change

import (
	"context"
	"encoding/json"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// RewindTTL is how long a record of Rewound is certain to stay in its bucket.
const RewindTTL = bus.MaxInviteTTL

// rewindRecord records that the cursor of a read token belongs to the stream that was created at the time Stream.
type rewindRecord struct {
	V      int       `json:"v"`
	Stream time.Time `json:"stream"`
}

// HasRewound reports whether Rewound was called for this hook and this stream of its room.
func HasRewound(ctx context.Context, s *Store, hook bus.UserKey, streamCreated time.Time) (bool, error) {
	m, err := s.Last(ctx, stream.Rewinds, hook.Hex())
	if err != nil {
		return false, bus.E(bus.Unavailable, "no quorum: read of the cursor of a hook: %w", err)
	}
	var r rewindRecord
	return m != nil && json.Unmarshal(m.Data, &r) == nil && r.Stream.Equal(streamCreated), nil
}

// Rewound records that the reader of a hook has gone back to where its restored room continues.
// From then on its sequence numbers are those of the restored room.
func Rewound(ctx context.Context, s *Store, hook bus.UserKey, streamCreated time.Time) error {
	if err := requireLevel(s.State(), stream.Level8, "cursors of read hooks need"); err != nil {
		return err
	}
	value, err := json.Marshal(rewindRecord{1, streamCreated.UTC()})
	if err != nil {
		return bus.E(bus.Internal, "encode the cursor of a hook: %w", err)
	}
	a := s.newAttempt()
	defer a.End()
	if err := a.Put(ctx, stream.Rewinds, hook.Hex(), value); err != nil {
		return bus.E(bus.Unavailable, "the cursor of a hook cannot be stored: %w", err)
	}
	return nil
}
