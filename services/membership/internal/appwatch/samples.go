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
	at        time.Time
	streams   map[streamKey][]bus.AppStreamSample
	consumers map[consumerKey]consumerSamples // of durable consumers
	accounts  map[bus.AppAccount][]bus.AppStreamSample
}

type consumerSamples struct{ backlogs, deliveries series }

// series has up to maxSamples values. It only counts how often the newest is repeated, because most consumers are idle.
type series struct {
	earlier []uint64
	newest  uint64
	repeats int
}

func (s series) with(value uint64) series {
	if value == s.newest {
		return series{s.earlier, value, min(s.repeats+1, maxSamples)}
	}
	return series{s.values(), value, 1}
}

func (s series) values() []uint64 {
	kept := s.earlier[max(0, len(s.earlier)+s.repeats-maxSamples):]
	return slices.Concat(kept, slices.Repeat([]uint64{s.newest}, s.repeats))
}

// upToNow returns the samples of an account, which end with the figures of f, so that a graph agrees with the list beside it.
func (s *samples) upToNow(account bus.AppAccount, f *mergedStats) []bus.AppStreamSample {
	streams := slices.DeleteFunc(slices.Clone(f.streams), func(info *bus.AppStreamInfo) bool { return info.Account != account })
	all := s.extendAccounts(streams)[account]
	if n := len(all); n > 1 && all[n-1].At.Sub(all[n-2].At) < readInterval/2 { // too short a time for a rate
		all = slices.Delete(all, n-2, n-1)
	}
	return all
}

// with returns s with a new sample from f, if one is due. It forgets the streams and consumers that f lacks.
func (s *samples) with(f *mergedStats, now time.Time) *samples {
	if len(f.streams) == 0 || now.Sub(s.at).Abs() < sampleInterval-readInterval/2 {
		return s
	}
	next := &samples{now, map[streamKey][]bus.AppStreamSample{}, make(map[consumerKey]consumerSamples, len(s.consumers)), s.extendAccounts(f.streams)}
	for _, info := range f.streams {
		key := streamKey{info.Account, info.Name}
		next.streams[key] = extend(s.streams[key], bus.AppStreamSample{
			At: info.MeasuredAt, Messages: info.Messages, Bytes: info.Bytes, LastSeq: info.LastSeq, MaxPending: info.MaxPending,
		})
	}
	for key, c := range f.consumersByKey {
		if c.Durable {
			past := s.consumers[key]
			next.consumers[key] = consumerSamples{past.backlogs.with(c.backlog()), past.deliveries.with(c.Deliveries)}
		}
	}
	return next
}

// extendAccounts returns the samples of each account, with a new sample that adds up the account's streams. Its LastSeq counts the
// messages that these streams have stored since the first sample, so that it does not jump when a stream is created or deleted.
func (s *samples) extendAccounts(streams []*bus.AppStreamInfo) map[bus.AppAccount][]bus.AppStreamSample {
	accounts := map[bus.AppAccount][]bus.AppStreamSample{}
	for _, info := range streams {
		if accounts[info.Account] == nil {
			var first bus.AppStreamSample
			if earlier := s.accounts[info.Account]; len(earlier) > 0 {
				first.LastSeq = earlier[len(earlier)-1].LastSeq
			}
			accounts[info.Account] = extend(s.accounts[info.Account], first)
		}
		sum := &accounts[info.Account][len(accounts[info.Account])-1]
		if info.MeasuredAt.After(sum.At) {
			sum.At = info.MeasuredAt
		}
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
