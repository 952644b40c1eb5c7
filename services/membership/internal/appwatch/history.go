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
	accounts map[bus.AppAccount][]bus.AppStreamSample
}

// with returns s with a new sample from f, if one is due. It forgets the streams and consumers that f lacks.
func (s *samples) with(f *figures, now time.Time) *samples {
	if len(f.streams) == 0 || now.Sub(s.at).Abs() < sampleInterval-readInterval/2 {
		return s
	}
	next := &samples{now, map[streamKey][]bus.AppStreamSample{}, map[consumerKey][]uint64{}, s.extendAccounts(f.streams, now)}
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

// extendAccounts returns the samples of each account, with a new sample that adds up the account's streams. Its LastSeq counts the
// messages that these streams have stored since the first sample, so that it does not jump when a stream is created or deleted.
func (s *samples) extendAccounts(streams []*bus.AppStreamInfo, now time.Time) map[bus.AppAccount][]bus.AppStreamSample {
	accounts := map[bus.AppAccount][]bus.AppStreamSample{}
	for _, info := range streams {
		if accounts[info.Account] == nil {
			first := bus.AppStreamSample{At: now}
			if earlier := s.accounts[info.Account]; len(earlier) > 0 {
				first.LastSeq = earlier[len(earlier)-1].LastSeq
			}
			accounts[info.Account] = extend(s.accounts[info.Account], first)
		}
		sum := &accounts[info.Account][len(accounts[info.Account])-1]
		sum.Messages += info.Messages
		sum.Bytes += info.Bytes
		sum.MaxPending = max(sum.MaxPending, info.MaxPending)
		if earlier := s.streams[streamKey{info.Account, info.Name}]; len(earlier) > 0 {
			sum.LastSeq += info.LastSeq - min(info.LastSeq, earlier[len(earlier)-1].LastSeq)
		}
	}
	return accounts
}

func extend[T any](earlier []T, newest T) []T {
	return slices.Concat(earlier[max(0, len(earlier)-maxSamples+1):], []T{newest})
}
