package appwatch

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	sampleInterval = time.Minute
	maxSamples     = 60
)

// samples has the last hour, for graphs. It never changes once it is made.
type samples struct {
	at       time.Time
	streams  map[streamKey][]bus.AppStreamSample
	backlogs map[consumerKey][]uint64 // of durable consumers
}

// with returns the samples with those of f, if they are due. It forgets the streams and consumers that f lacks.
func (s *samples) with(f *figures, now time.Time) *samples {
	if len(f.streams) == 0 || now.Sub(s.at).Abs() < sampleInterval-readInterval/2 {
		return s
	}
	next := &samples{now, map[streamKey][]bus.AppStreamSample{}, map[consumerKey][]uint64{}}
	for _, info := range f.streams {
		key := streamKey{info.Account, info.Name}
		next.streams[key] = extend(s.streams[key], bus.AppStreamSample{
			At: info.MeasuredAt, Messages: info.Messages, Bytes: info.Bytes, LastSeq: info.LastSeq, MaxPending: info.MaxPending,
		})
	}
	for key, c := range f.byKey {
		if c.Durable {
			next.backlogs[key] = extend(s.backlogs[key], c.backlog())
		}
	}
	return next
}

func extend[T any](earlier []T, newest T) []T {
	return slices.Concat(earlier[max(0, len(earlier)-maxSamples+1):], []T{newest})
}
