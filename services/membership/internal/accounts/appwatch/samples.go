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

// samples holds the last hour of statistics, for graphs. It is immutable once built.
type samples struct {
	at        time.Time
	streams   map[streamKey][]bus.AppStreamSample
	consumers map[consumerKey]consumerSamples // of durable consumers
	accounts  map[bus.AppAccount][]bus.AppStreamSample
}

type consumerSamples struct{ backlogs, deliveries series }

// series holds up to maxSamples values. Repeats of the newest value are stored as a count, because most consumers are
// idle.
type series struct {
	earlier []uint64
	newest  uint64
	repeats int
}

func (s series) withValue(value uint64) series {
	if value == s.newest {
		return series{s.earlier, value, min(s.repeats+1, maxSamples)}
	}
	return series{s.values(), value, 1}
}

func (s series) values() []uint64 {
	kept := s.earlier[max(0, len(s.earlier)+s.repeats-maxSamples):]
	return slices.Concat(kept, slices.Repeat([]uint64{s.newest}, s.repeats))
}

// upToNow returns an account's samples plus a final one taken from stats, so that a graph agrees with the list beside
// it.
func (s *samples) upToNow(account bus.AppAccount, stats *mergedStats) []bus.AppStreamSample {
	streams := slices.DeleteFunc(slices.Clone(stats.streams),
		func(info *bus.AppStreamInfo) bool { return info.Account != account })
	all := s.extendAccounts(streams, stats)[account]
	if n := len(all); n > 1 && all[n-1].At.Sub(all[n-2].At) < pollInterval/2 { // too close together to compute a rate
		all = slices.Delete(all, n-2, n-1)
	}
	return all
}

// withSample returns a copy of s with a new sample from stats, or s itself if no sample is due. Streams and consumers
// that aren't in stats are dropped.
func (s *samples) withSample(stats *mergedStats, now time.Time) *samples {
	// A sample is due at the poll that is nearest to the end of the interval.
	if len(stats.streams) == 0 || now.Sub(s.at).Abs() < sampleInterval-pollInterval/2 {
		return s
	}

	// The fields are the time, and the samples of streams, consumers and accounts.
	next := &samples{now, map[streamKey][]bus.AppStreamSample{}, make(map[consumerKey]consumerSamples, len(s.consumers)), s.extendAccounts(stats.streams, stats)}
	for _, info := range stats.streams {
		key := streamKey{info.Account, info.Name}
		next.streams[key] = appendSample(s.streams[key], bus.AppStreamSample{
			At: info.MeasuredAt, Messages: info.Messages, Bytes: info.Bytes, LastSeq: info.LastSeq, MaxPending: info.MaxPending,
			Incomplete: stats.mayLackConsumers(info.Account),
		})
	}

	for key, c := range stats.consumersByKey {
		if c.Durable {
			previous := s.consumers[key]
			next.consumers[key] = consumerSamples{previous.backlogs.withValue(c.backlog()), previous.deliveries.withValue(c.Deliveries)}
		}
	}
	return next
}

// extendAccounts adds one point to the graph of each account, by summing up its streams. It returns each account's
// samples including the new one.
//
// An account has no sequence numbers, so its samples use LastSeq as a counter of all messages stored since its first
// sample. It rises just like a stream's LastSeq, and so gives the message rate.
func (s *samples) extendAccounts(streams []*bus.AppStreamInfo, stats *mergedStats) map[bus.AppAccount][]bus.AppStreamSample {
	accounts := map[bus.AppAccount][]bus.AppStreamSample{}
	for _, info := range streams {
		// At an account's first stream, append its new sample. The sums start at zero, and the counter at its previous
		// value.
		if accounts[info.Account] == nil {
			initial := bus.AppStreamSample{Incomplete: stats.mayLackConsumers(info.Account)}
			if earlier := s.accounts[info.Account]; len(earlier) > 0 {
				initial.LastSeq = earlier[len(earlier)-1].LastSeq
			}
			accounts[info.Account] = appendSample(s.accounts[info.Account], initial)
		}

		// Add this stream to that sample, which is the last in the list.
		newSample := &accounts[info.Account][len(accounts[info.Account])-1]
		if info.MeasuredAt.After(newSample.At) {
			newSample.At = info.MeasuredAt
		}
		newSample.Messages += info.Messages
		newSample.Bytes += info.Bytes
		newSample.MaxPending = max(newSample.MaxPending, info.MaxPending)

		// Add only the stream's increase since its previous sample, or 0 if its sequence went back. That way the
		// counter doesn't jump when a stream is created or deleted.
		if earlier := s.streams[streamKey{info.Account, info.Name}]; len(earlier) > 0 {
			newSample.LastSeq += info.LastSeq - min(info.LastSeq, earlier[len(earlier)-1].LastSeq)
		}
	}
	return accounts
}

// mayLackConsumers reports whether a node's poll of the account is partial or hasn't arrived. A node that has stopped
// reporting doesn't count, because its consumers are taken from its last report.
func (m *mergedStats) mayLackConsumers(account bus.AppAccount) bool {
	a := m.accounts[account]
	return a != nil && (a.isIncomplete || len(a.nodesWithoutPoll) > 0)
}

// appendSample returns a copy of earlier with newest added, keeping at most maxSamples values.
func appendSample[T any](earlier []T, newest T) []T {
	return slices.Concat(earlier[max(0, len(earlier)-maxSamples+1):], []T{newest})
}
