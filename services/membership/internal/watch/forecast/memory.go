package forecast

import (
	"cmp"
	"slices"
	"time"
)

// Memory forecasts use a server's lowest recent usage, because that shows what the server needs. While it copies or
// restores a stream, a server uses all the memory that it is allowed, since Go collects garbage only when it must.
const (
	// memoryPeriod is how far back the lowest usage counts.
	memoryPeriod = 24 * time.Hour
	// minMemoryHistory is how long a server must have been measured for a forecast.
	minMemoryHistory = 12 * time.Hour
)

// memoryHistory has the lowest usage of each hour of the last memoryPeriod, oldest first, by the name of the limit.
type memoryHistory map[string][]UsageSample

// observe adds a sample of the named memory limit, and returns the lowest usage within the last memoryPeriod. isKnown
// is false until the samples span minMemoryHistory.
func (h *memoryHistory) observe(name string, sample UsageSample) (lowest int64, isKnown bool) {
	if *h == nil {
		*h = memoryHistory{}
	}

	// Drop old samples, and keep only the lowest of each hour.
	samples := slices.DeleteFunc((*h)[name], func(s UsageSample) bool { return sample.At.Sub(s.At).Abs() > memoryPeriod })
	if last := len(samples) - 1; last >= 0 && sample.At.Sub(samples[last].At) < time.Hour {
		samples[last].Used = min(samples[last].Used, sample.Used)
	} else {
		samples = append(samples, sample)
	}
	(*h)[name] = samples

	lowest = slices.MinFunc(samples, func(a, b UsageSample) int { return cmp.Compare(a.Used, b.Used) }).Used
	return lowest, sample.At.Sub(samples[0].At) >= minMemoryHistory
}
