package change

import (
	"context"
	"encoding/json"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/natsd/stream"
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

// Rewound stores a note that a read token's client has rewound its cursor. (A read token lets an application read one
// room. It is a kind of hook, which is what the error messages call it.)
//
// When a room is restored from a backup, its stream is recreated, and the client must move its cursor back. The note
// says that it has done so, and that its sequence numbers now refer to the stream that was created at streamCreated.
func Rewound(ctx context.Context, s *Store, readToken bus.UserKey, streamCreated time.Time) error {
	value, err := json.Marshal(rewindRecord{1, streamCreated.UTC()}) // 1 is the record's version
	if err != nil {
		return bus.E(bus.Internal, "encode the cursor of a hook: %w", err)
	}

	a := s.newAttempt()
	defer a.End()
	if err := a.Put(ctx, stream.Rewinds, readToken.Hex(), value); err != nil {
		return bus.E(bus.Unavailable, "can't save the read token's position: %w", err)
	}
	return nil
}
