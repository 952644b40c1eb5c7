package change

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Usage is a daily sample of how much of each cluster limit is in use. Used is keyed by the name of the limit. Samples are
// kept for 31 days.
type Usage struct {
	At   time.Time        `json:"at"`
	Used map[string]int64 `json:"used"`
}

// SaveUsage stores u as the sample for its day, unless that day already has one. Below storage format level 7 it stores
// nothing.
func SaveUsage(ctx context.Context, s *Store, u Usage) error {
	if s.State().Level < stream.Level7 {
		return nil
	}
	a := s.newAttempt()
	defer a.End()
	_, err := a.Write(ctx, stream.Usage, u.At.UTC().Format(time.DateOnly), u, 0)
	if bus.CodeOf(err) == bus.Conflict {
		return nil
	}
	return err
}

// LoadUsageHistory returns the stored daily usage samples, oldest first.
func LoadUsageHistory(ctx context.Context, s *Store) (out []Usage, err error) {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	for m, err := range s.core.latestRecords(ctx, stream.Usage) {
		if err != nil {
			return nil, bus.E(bus.Unavailable, "read the usage history of the cluster: %w", err)
		}
		var u Usage
		if json.Unmarshal(m.Data, &u) == nil && !u.At.IsZero() {
			out = append(out, u)
		}
	}
	slices.SortFunc(out, func(a, b Usage) int { return cmp.Compare(a.At.Unix(), b.At.Unix()) })
	return out, nil
}

// LastStreamHealth returns the last measurement of each stream of account CTRL.
func LastStreamHealth(s *Store) []stream.Health {
	s.core.mu.Lock()
	defer s.core.mu.Unlock()
	out := make([]stream.Health, 0, len(s.core.bucketUsage))
	for _, sample := range s.core.bucketUsage {
		out = append(out, sample.Health)
	}
	return out
}
