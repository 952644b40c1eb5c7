package ui

import (
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

// streamSample is one point of the graphs of a stream or an account.
type streamSample struct {
	At       int64   `json:"at"` // milliseconds since 1970
	Messages uint64  `json:"messages"`
	Bytes    uint64  `json:"bytes"`
	Pending  uint64  `json:"pending"` // of the consumer that has the most
	Rate     float64 `json:"rate"`    // new messages per second since the previous point

	lastSeq uint64
}

// streamHistory remembers the figures that pages have loaded, for historyLength. It is safe for concurrent use, and its zero
// value is ready.
type streamHistory struct {
	mu     sync.Mutex
	series map[seriesKey]series
}

// seriesKey has the time of creation, because a new stream with an old name begins again.
type seriesKey struct {
	account bus.AppAccount
	stream  string
	created int64
}

type series struct {
	samples []streamSample // oldest first; never changed in place
	seenAt  time.Time      // by this machine's clock, unlike the samples
}

func keyOfStream(s bus.AppStreamInfo) seriesKey {
	return seriesKey{s.Account, s.Name, s.CreatedAt.UnixNano()}
}

// isDue reports whether a measurement at this time makes a new point.
func (s series) isDue(at int64) bool {
	return len(s.samples) == 0 || at-s.samples[len(s.samples)-1].At >= sampleInterval.Milliseconds()
}

func (s series) with(next streamSample, now time.Time) series {
	isOld := func(p streamSample) bool { return p.At < next.At-historyLength.Milliseconds() }
	return series{append(slices.DeleteFunc(slices.Clone(s.samples), isOld), next), now}
}

// record adds the new measurements among streams, and forgets what no page has shown for a while.
func (h *streamHistory) record(streams []bus.AppStreamInfo, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.series == nil {
		h.series = map[seriesKey]series{}
	}
	maps.DeleteFunc(h.series, func(_ seriesKey, s series) bool { return now.Sub(s.seenAt) > historyLength })
	for _, stream := range streams {
		before := h.series[keyOfStream(stream)]
		next := streamSample{
			At: stream.MeasuredAt.UnixMilli(), Messages: stream.Messages, Bytes: stream.Bytes, Pending: stream.MaxPending, lastSeq: stream.LastSeq,
		}
		if !before.isDue(next.At) {
			continue
		}
		if len(before.samples) > 0 {
			last := before.samples[len(before.samples)-1]
			next.lastSeq = max(next.lastSeq, last.lastSeq) // another replica may have reported less
			next.Rate = float64(next.lastSeq-last.lastSeq) / time.UnixMilli(next.At).Sub(time.UnixMilli(last.At)).Seconds()
		}
		h.series[keyOfStream(stream)] = before.with(next, now)
	}
}

func (h *streamHistory) ofStream(stream bus.AppStreamInfo) []streamSample {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]streamSample{}, h.series[keyOfStream(stream)].samples...)
}

// ofAccount adds up the recorded points of an account's streams, at the times of the stream that has the most.
func (h *streamHistory) ofAccount(streams []bus.AppStreamInfo) []streamSample {
	h.mu.Lock()
	defer h.mu.Unlock()
	var longest []streamSample
	for _, stream := range streams {
		if samples := h.series[keyOfStream(stream)].samples; len(samples) > len(longest) {
			longest = samples
		}
	}
	sums := make([]streamSample, len(longest))
	for _, stream := range streams {
		samples := h.series[keyOfStream(stream)].samples
		if len(samples) == 0 {
			continue
		}
		nearest := 0 // the nodes measure at different moments
		for i, point := range longest {
			for nearest+1 < len(samples) && samples[nearest].At+samples[nearest+1].At <= 2*point.At {
				nearest++
			}
			sums[i].At = point.At
			sums[i].Messages += samples[nearest].Messages
			sums[i].Bytes += samples[nearest].Bytes
			sums[i].Rate += samples[nearest].Rate
			sums[i].Pending = max(sums[i].Pending, samples[nearest].Pending)
		}
	}
	return sums
}
