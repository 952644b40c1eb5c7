// Package forecast measures the usage of the cluster's limited resources, such as storage, memory and users' quotas, and
// forecasts when each limit will be reached.
package forecast

import (
	"context"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/room/files"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

// Config configures a Forecaster.
type Config struct {
	View         *lease.View
	Store        *change.Store // holds the daily usage samples
	Rooms        *recorder.Recorder
	Blobs        *files.Store
	Cluster      func() bus.Cluster // state of all nodes, as this node knows it
	MemberLimits bus.MemberLimits

	Metrics prometheus.Registerer
	Log     *slog.Logger
	Now     func() time.Time
}

// Forecaster tracks the usage of every limited resource, and forecasts when it will be full. It
// compares today's usage with that of the last weeks, which is stored in the cluster.
type Forecaster struct {
	cfg    Config
	fullAt *prometheus.GaugeVec

	mu               sync.Mutex
	limits           []bus.Limit
	measuredAt       time.Time // when limits was measured
	memory           memoryHistory
	refreshRequested bool // limits was read since the last measurement
}

// forecastInterval is how often limits are measured while no client reads them. Usage changes over days,
// and a measurement scans every user.
const forecastInterval = time.Hour

// New returns a Forecaster and registers its metrics. It measures nothing until Update is called.
func New(cfg Config) *Forecaster {
	fullAt := promauto.With(cfg.Metrics).NewGaugeVec(prometheus.GaugeOpts{
		Name: "unibus_full_timestamp_seconds",
		Help: "When a capacity limit will be reached if usage keeps growing as in recent weeks. +Inf means never, or not enough data yet.",
	}, []string{"limit"})
	for _, kind := range limitKinds {
		fullAt.WithLabelValues(kind).Set(math.Inf(1))
	}
	return &Forecaster{cfg: cfg, fullAt: fullAt}
}

// Update measures the usage of all capacity limits and forecasts when each will be reached. It does so only if
// forecastInterval has passed or a client has read the forecast since the last measurement. It also stores one usage
// sample per day. Without a quorum the previous result is kept.
func (f *Forecaster) Update(ctx context.Context) {
	if _, hasLease := f.cfg.View.Lease(); !hasLease || !f.isDue() {
		return
	}

	limits := f.measureLimits(ctx)
	now := f.cfg.Now()
	history, err := change.LoadUsageHistory(ctx, f.cfg.Store)
	if err != nil {
		return
	}

	today := change.Usage{At: now.UTC().Truncate(time.Second), Used: map[string]int64{}}
	for i := range limits {
		limit := &limits[i]

		// Memory usage is forecast from the server's lowest usage of the last day, which useLowestMemory puts in
		// limit.Used.
		if strings.HasPrefix(limit.Name, limitMemory+" ") && !f.useLowestMemory(limit, now) {
			continue // too little history for a forecast
		}

		today.Used[limit.Name] = limit.Used
		var samples []UsageSample
		for _, day := range history {
			if used, known := day.Used[limit.Name]; known {
				samples = append(samples, UsageSample{At: day.At, Used: used})
			}
		}
		limit.Full = ForecastFull(append(samples, UsageSample{At: today.At, Used: limit.Used}), limit.Limit)
	}

	// The first measurement after startup may be incomplete. So don't save it, and leave measuredAt unset to get
	// another one soon.
	f.mu.Lock()
	hasMeasuredBefore := f.limits != nil
	f.mu.Unlock()
	isSavedToday := len(history) > 0 && history[len(history)-1].At.Format(time.DateOnly) == today.At.Format(time.DateOnly)
	if hasMeasuredBefore && !isSavedToday {
		if err := change.SaveUsage(ctx, f.cfg.Store, today); err != nil {
			f.cfg.Log.Warn("cannot store today's usage sample; trying again later", "err", err)
		}
	}

	f.mu.Lock()
	f.limits = limits
	if hasMeasuredBefore {
		f.measuredAt = now
	}
	f.mu.Unlock()
	f.exportMetrics(limits)
}

// useLowestMemory records the memory usage in l, and replaces it with the server's lowest usage of the last day. It
// reports whether enough history exists to rely on that value.
func (f *Forecaster) useLowestMemory(l *bus.Limit, now time.Time) (isKnown bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.Used, isKnown = f.memory.observe(l.Name, UsageSample{At: now, Used: l.Used})
	return isKnown
}

// isDue reports whether usage should be measured again, and clears any pending refresh request. After startup the first
// two calls both report true, because the first measurement may be incomplete.
func (f *Forecaster) isDue() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	due := f.refreshRequested || f.cfg.Now().Sub(f.measuredAt) >= forecastInterval
	f.refreshRequested = false
	return due
}

// exportMetrics sets a gauge for each kind of limit to the earliest time at which a limit of that kind is forecast to
// be reached.
func (f *Forecaster) exportMetrics(limits []bus.Limit) {
	earliest := map[string]float64{}
	for _, kind := range limitKinds {
		earliest[kind] = math.Inf(1) // never
	}

	for _, l := range limits {
		kind, _, _ := strings.Cut(l.Name, " ") // a limit's name begins with its kind
		if l.Full != nil {
			earliest[kind] = min(earliest[kind], float64(l.Full.Unix()))
		}
	}

	for kind, at := range earliest {
		f.fullAt.WithLabelValues(kind).Set(at)
	}
}

// Limits returns all limits, sorted by name, or nil before the first measurement. It also schedules a
// refresh.
func (f *Forecaster) Limits() []bus.Limit {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refreshRequested = true
	return slices.Clone(f.limits)
}

// LastLimits is like Limits, but requests no refresh.
func (f *Forecaster) LastLimits() []bus.Limit {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.limits)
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
