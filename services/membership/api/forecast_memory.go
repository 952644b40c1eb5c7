package api

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// A server that copies or restores a stream uses all the memory that it may, because Go collects garbage only as it must. What the
// server needs shows when it is least busy.
const (
	// memoryPeriod is how far back the lowest usage counts.
	memoryPeriod = 24 * time.Hour
	// minMemoryHistory is how long a server must have been measured for a forecast.
	minMemoryHistory = 12 * time.Hour
)

// memoryHistory has the lowest usage of each hour of the last memoryPeriod, oldest first, by the name of the limit.
type memoryHistory map[string][]bus.UsageSample

// observe adds a sample, and returns the lowest usage. isKnown is false until the samples span minMemoryHistory.
func (h *memoryHistory) observe(name string, sample bus.UsageSample) (lowest int64, isKnown bool) {
	if *h == nil {
		*h = memoryHistory{}
	}
	samples := slices.DeleteFunc((*h)[name], func(s bus.UsageSample) bool { return sample.At.Sub(s.At).Abs() > memoryPeriod })
	if last := len(samples) - 1; last >= 0 && sample.At.Sub(samples[last].At) < time.Hour {
		samples[last].Used = min(samples[last].Used, sample.Used)
	} else {
		samples = append(samples, sample)
	}
	(*h)[name] = samples
	lowest = slices.MinFunc(samples, func(a, b bus.UsageSample) int { return cmp.Compare(a.Used, b.Used) }).Used
	return lowest, sample.At.Sub(samples[0].At) >= minMemoryHistory
}
