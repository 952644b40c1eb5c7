package change

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// Usage is a daily sample of how much of each cluster limit is in use. Used is keyed by the name of the limit. Samples are
// kept for 31 days.
type Usage struct {
	At   time.Time        `json:"at"`
	Used map[string]int64 `json:"used"`
}

// SaveUsage stores u as the sample for its day, unless that day already has one.
func SaveUsage(ctx context.Context, s *Store, u Usage) error {
	a := s.newAttempt()
	defer a.End()
	_, err := a.Write(ctx, stream.Usage, u.At.UTC().Format(time.DateOnly), u, 0) // revision 0: the key must not exist yet
	if bus.CodeOf(err) == bus.Conflict {
		return nil
	}
	return err
}

// LoadUsageHistory returns the stored daily usage samples, oldest first. It skips unreadable records.
func LoadUsageHistory(ctx context.Context, s *Store) (samples []Usage, err error) {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()

	for msg, err := range s.core.latestRecords(ctx, stream.Usage) {
		if err != nil {
			return nil, bus.E(bus.Unavailable, "read the usage history of the cluster: %w", err)
		}
		var sample Usage
		if json.Unmarshal(msg.Data, &sample) == nil && !sample.At.IsZero() {
			samples = append(samples, sample)
		}
	}

	slices.SortFunc(samples, func(a, b Usage) int { return cmp.Compare(a.At.Unix(), b.At.Unix()) })
	return samples, nil
}

// LastStreamHealth returns the last measurement of each stream in CTRL, the NATS account that holds unibus's own
// buckets.
func LastStreamHealth(s *Store) []stream.Health {
	s.core.mu.Lock()
	defer s.core.mu.Unlock()
	out := make([]stream.Health, 0, len(s.core.bucketUsage))
	for _, sample := range s.core.bucketUsage {
		out = append(out, sample.Health)
	}
	return out
}
