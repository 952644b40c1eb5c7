package bus

import (
	"fmt"
	"slices"
	"time"
)

// Limit is a capacity limit and its current usage.
type Limit struct {
	Name  string     `json:"name" doc:"A stable identifier for the limit, such as 'rooms' or 'memory n1'."`
	What  string     `json:"what" doc:"A human-readable description of what is limited."`
	Used  int64      `json:"used"`
	Limit int64      `json:"limit"`
	Full  *time.Time `json:"full_at" doc:"When the limit will be reached at the recent rate of growth. It is null if that will never happen or isn't known yet."`
	Next  string     `json:"next" doc:"The command that frees up space or raises the limit."`
}

// LimitRooms is the Limit.Name of the storage space for durable rooms and files.
const LimitRooms = "rooms"

// MemberStorageFraction is the fraction of a store's capacity that non-admin users may fill. It is reported as the store's
// Limit. The rest is reserved for admins.
const MemberStorageFraction = 0.8

// CapacityWarningPeriod is how far ahead a forecast triggers a warning: long enough to order a disk.
const CapacityWarningPeriod = 42 * 24 * time.Hour

// IsFullSoon reports whether the limit will be reached within CapacityWarningPeriod.
func (l Limit) IsFullSoon(now time.Time) bool {
	return l.Full != nil && l.Full.Sub(now) < CapacityWarningPeriod
}

// String describes the usage in one line, with the forecast if there is one.
func (l Limit) String() string {
	if l.Used >= l.Limit {
		return l.What + ": full"
	}
	if l.Full == nil { // Full is the date on which the limit is forecast to be reached
		return fmt.Sprintf("%s: %d %% used", l.What, 100*l.Used/l.Limit)
	}
	return fmt.Sprintf("%s: %d %% used, and full on %s at the pace of the last weeks", l.What, 100*l.Used/l.Limit,
		l.Full.Format(time.DateOnly))
}

// UsageSample is a measurement of a resource's usage at one point in time.
type UsageSample struct {
	At   time.Time
	Used int64
}

const (
	// minForecastHistory is the shortest history that gives a forecast, because a team's first days are not typical.
	minForecastHistory = 7 * 24 * time.Hour
	// minSampleInterval is the shortest time between two samples that are compared.
	minSampleInterval = 12 * time.Hour
	// maxForecastHorizon is how far ahead a forecast may be.
	maxForecastHorizon = 10 * 366 * 24 * time.Hour
)

// ForecastFull predicts when usage will reach limit. The samples are in chronological order, and the last must be from
// today. It returns nil if usage isn't growing, the date is too far away, or there is too little history.
func ForecastFull(samples []UsageSample, limit int64) *time.Time {
	if len(samples) == 0 {
		return nil
	}
	latest := samples[len(samples)-1]
	if latest.Used >= limit {
		return &latest.At
	}

	// Compute the growth rate between every pair of samples that are at least minSampleInterval apart. allRates gets
	// every such rate. dailyRates gets only the short-term ones: from each sample to the first later sample that is far
	// enough away.
	var dailyRates, allRates []float64 // growth per second
	for i, from := range samples {
		isNextSample := true
		for _, to := range samples[i+1:] {
			elapsed := to.At.Sub(from.At)
			if elapsed < minSampleInterval {
				continue
			}
			rate := float64(to.Used-from.Used) / elapsed.Seconds()
			allRates = append(allRates, rate)
			if isNextSample {
				dailyRates = append(dailyRates, rate)
				isNextSample = false
			}
		}
	}

	if len(allRates) == 0 || latest.At.Sub(samples[0].At) < minForecastHistory {
		return nil
	}

	// Use medians, so that a single import or cleanup doesn't distort the forecast. The median of all pairs also
	// captures growth that happens only weekly, so take the higher of the two.
	slices.Sort(dailyRates)
	slices.Sort(allRates)
	rate := max(dailyRates[len(dailyRates)/2], allRates[len(allRates)/2])
	if secondsLeft := float64(limit-latest.Used) / rate; rate > 0 && secondsLeft < maxForecastHorizon.Seconds() {
		return new(latest.At.Add(time.Duration(secondsLeft) * time.Second))
	}
	return nil
}
