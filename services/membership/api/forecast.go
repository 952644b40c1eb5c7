package api

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

// capacityForecaster tracks the usage of every limited resource, and forecasts when it will be full. It
// compares today's usage with that of the last weeks, which is stored in the cluster.
type capacityForecaster struct {
	cfg     Config
	metrics *metrics

	mu               sync.Mutex
	limits           []bus.Limit
	measuredAt       time.Time // when limits was measured
	memory           memoryHistory
	refreshRequested bool // limits was read since the last measurement
}

// forecastInterval is how often limits are measured while no client reads them. Usage changes over days,
// and a measurement scans every user.
const forecastInterval = time.Hour

// minListedUsageRatio is the fraction of a per-room or per-user limit that must be in use for the capacity forecast to
// list it, because there may be thousands. maxListedLimits is the most such limits that are listed.
const (
	minListedUsageRatio = 0.25
	maxListedLimits     = 20
)

// UpdateForecast measures the usage of all capacity limits and forecasts when each will be reached. It does so only if
// forecastInterval has passed or a client has read the forecast since the last measurement. It also stores one usage
// sample per day. Without a quorum the previous result is kept.
func (s *Server) UpdateForecast(ctx context.Context) {
	f := s.forecaster
	if _, held := f.cfg.View.Lease(); !held || !f.isDue() {
		return
	}
	limits := f.measureLimits(ctx)
	now := f.cfg.Now()
	past, err := change.LoadUsageHistory(ctx, f.cfg.Store)
	if err != nil {
		return
	}
	today := change.Usage{At: now.UTC().Truncate(time.Second), Used: map[string]int64{}}
	for i := range limits {
		l := &limits[i]
		if strings.HasPrefix(l.Name, limitMemory+" ") && !f.judgeMemory(l, now) {
			continue
		}
		today.Used[l.Name] = l.Used
		var samples []bus.UsageSample
		for _, u := range past {
			if used, known := u.Used[l.Name]; known {
				samples = append(samples, bus.UsageSample{At: u.At, Used: used})
			}
		}
		l.Full = bus.ForecastFull(append(samples, bus.UsageSample{At: today.At, Used: l.Used}), l.Limit)
	}
	f.mu.Lock()
	hasMeasuredBefore := f.limits != nil
	f.mu.Unlock()
	isSavedToday := len(past) > 0 && past[len(past)-1].At.Format(time.DateOnly) == today.At.Format(time.DateOnly)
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

// judgeMemory replaces the usage of a server's memory with the lowest of the last day, and reports whether that is known yet.
func (f *capacityForecaster) judgeMemory(l *bus.Limit, now time.Time) (isKnown bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.Used, isKnown = f.memory.observe(l.Name, bus.UsageSample{At: now, Used: l.Used})
	return isKnown
}

// isDue reports whether usage should be measured again, and clears any pending refresh request. After startup the first
// two calls both report true, because the first measurement may be incomplete.
func (f *capacityForecaster) isDue() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	due := f.refreshRequested || f.cfg.Now().Sub(f.measuredAt) >= forecastInterval
	f.refreshRequested = false
	return due
}

// exportMetrics sets a gauge for each kind of limit to the earliest time at which a limit of that kind is forecast to
// be reached.
func (f *capacityForecaster) exportMetrics(limits []bus.Limit) {
	first := map[string]float64{}
	for _, kind := range limitKinds {
		first[kind] = math.Inf(1)
	}
	for _, l := range limits {
		kind, _, _ := strings.Cut(l.Name, " ")
		if l.Full != nil {
			first[kind] = min(first[kind], float64(l.Full.Unix()))
		}
	}
	for kind, at := range first {
		f.metrics.fullAt.WithLabelValues(kind).Set(at)
	}
}

// The kinds of limits. The name of a limit begins with one.
const (
	limitRooms   = bus.LimitRooms
	limitFiles   = "files"
	limitRecords = "records"
	limitMemory  = "memory"
	limitHidden  = "hidden"
	limitBudget  = "budget"
	limitMember  = "member"
)

var limitKinds = []string{limitRooms, limitFiles, limitRecords, limitMemory, limitHidden, limitBudget, limitMember}

// listLimits returns all limits, sorted by name, or nil before the first measurement. It also schedules a
// refresh.
func (f *capacityForecaster) listLimits() []bus.Limit {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refreshRequested = true
	return slices.Clone(f.limits)
}

// lastLimits is like listLimits, but requests no refresh.
func (f *capacityForecaster) lastLimits() []bus.Limit {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.limits)
}

// measureLimits returns every capacity limit with its current usage. It leaves the forecast date (Limit.Full) unset.
func (f *capacityForecaster) measureLimits(ctx context.Context) (out []bus.Limit) {
	if reserved, capacity := f.cfg.Rooms.Space(ctx); capacity > 0 {
		out = append(out, bus.Limit{
			Name: limitRooms, What: "the space for durable rooms and files", Used: reserved,
			Limit: int64(bus.MemberStorageFraction * float64(capacity)),
			Next:  "unibusctl room list",
		})
	}
	if stored, limit, err := f.cfg.Blobs.Usage(ctx); err == nil {
		out = append(out, bus.Limit{
			Name: limitFiles, What: "the space for files", Used: stored, Limit: limit,
			Next: "unibusctl room list",
		})
	}
	for _, h := range change.LastStreamHealth(f.cfg.Store) {
		what := map[string]string{
			stream.Users: "the records of users and rooms", stream.RoomKeys: "the keys of encrypted rooms",
			stream.Handles: "the names of users", stream.Invites: "the invites",
		}[strings.TrimPrefix(h.Stream, "KV_")]
		if what != "" && h.LimitBytes > 0 {
			out = append(out, bus.Limit{
				Name: limitRecords + " " + h.Stream, What: what, Used: int64(h.Bytes), Limit: int64(bus.MemberStorageFraction * float64(h.LimitBytes)),
				Next: fmt.Sprintf("nats --context unibus-ops stream edit %s --max-bytes SIZE", h.Stream),
			})
		}
	}
	for _, n := range f.cfg.Cluster().Nodes {
		if n.Memory.Limit > 0 {
			out = append(out, bus.Limit{
				Name: limitMemory + " " + n.Node, What: "the memory of nats-server on " + n.Node, Used: n.Memory.Used,
				Limit: n.Memory.Limit,
				Next:  "unibusctl room list",
			})
		}
	}
	out = append(out, f.roomAndUserLimits()...)
	slices.SortFunc(out, func(a, b bus.Limit) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// roomAndUserLimits returns the per-room and per-user limits with the highest usage.
func (f *capacityForecaster) roomAndUserLimits() (out []bus.Limit) {
	add := func(l bus.Limit) {
		if l.Limit > 0 && float64(l.Used) >= minListedUsageRatio*float64(l.Limit) {
			out = append(out, l)
		}
	}
	state := f.cfg.View.State()
	hidden := bus.MaxDeletedSetBytes / 2 // an owner can hide twice as many
	if state.Level < stream.Level7 {
		hidden = bus.MaxSequences / 2
	}
	// Both maps are keyed by the newest key of a person.
	created := map[bus.UserKey]int64{}
	reserved := map[bus.UserKey]int64{}
	for _, r := range state.Rooms() {
		add(bus.Limit{
			Name: limitHidden + " " + string(r.ID), What: fmt.Sprintf("the list of hidden messages of room %s", r.ID),
			Used: int64(len(r.Hidden)), Limit: int64(hidden),
			Next: bus.Command("unibusctl room show %s", r.ID),
		})
		if r.Exists() {
			created[state.NewestKey(r.Creator)]++
		}
		if bytes := r.ReservedBytes(); bytes > 0 {
			reserved[state.Payer(r.ID)] += bytes
		}
	}
	for _, u := range state.Users() {
		if !u.Kind().MayJoinRooms() || !u.ActiveAt(state.Now) {
			continue
		}
		if a, err := state.Access(u.Key); err == nil && a != nil {
			add(bus.Limit{
				Name: limitMember + " " + u.Key.NKey(), What: fmt.Sprintf("the rooms in which %s may be", u.Handle),
				Used: int64(len(a.Rooms)), Limit: bus.MaxRoomsPerUser,
				Next: bus.Command("unibusctl user show %s", u.Handle),
			})
		}
		if u.Role == bus.Admin {
			continue
		}
		limits := f.cfg.MemberLimits.Times(u.Budget)
		raise := bus.Command("unibusctl user set %s --budget %d", u.Handle, 2*max(u.Budget, 1))
		add(bus.Limit{
			Name: limitBudget + " rooms " + u.Key.NKey(),
			What: fmt.Sprintf("the rooms that %s may make", u.Handle),
			Used: created[u.Key], Limit: limits.Rooms, Next: raise,
		})
		add(bus.Limit{
			Name: limitBudget + " space " + u.Key.NKey(),
			What: fmt.Sprintf("the space of the rooms of %s", u.Handle),
			Used: reserved[u.Key], Limit: limits.Reserved, Next: raise,
		})
	}
	slices.SortFunc(out, func(a, b bus.Limit) int {
		return cmp.Compare(float64(b.Used)/float64(b.Limit), float64(a.Used)/float64(a.Limit))
	})
	return out[:min(len(out), maxListedLimits)]
}
