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
		var samples []bus.UsageSample
		for _, day := range history {
			if used, known := day.Used[limit.Name]; known {
				samples = append(samples, bus.UsageSample{At: day.At, Used: used})
			}
		}
		limit.Full = bus.ForecastFull(append(samples, bus.UsageSample{At: today.At, Used: limit.Used}), limit.Limit)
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
func (f *capacityForecaster) useLowestMemory(l *bus.Limit, now time.Time) (isKnown bool) {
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
		out = append(out, bus.Limit{ // non-admins may use only part of the space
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

	// Add the size limits of the key-value buckets in which unibus keeps its own records.
	for _, health := range change.LastStreamHealth(f.cfg.Store) {
		description := map[string]string{
			stream.Users: "the records of users and rooms", stream.RoomKeys: "the keys of encrypted rooms",
			stream.Handles: "the names of users", stream.Invites: "the invites",
		}[strings.TrimPrefix(health.Stream, "KV_")]
		if description != "" && health.LimitBytes > 0 { // skip the streams that aren't listed above
			out = append(out, bus.Limit{
				Name: limitRecords + " " + health.Stream, What: description, Used: int64(health.Bytes), Limit: int64(bus.MemberStorageFraction * float64(health.LimitBytes)),
				Next: fmt.Sprintf("nats --context unibus-ops stream edit %s --max-bytes SIZE", health.Stream),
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

// roomAndUserLimits returns the per-room and per-user limits that are closest to being reached, the fullest first. It
// omits limits below minListedUsageRatio, and returns at most maxListedLimits.
func (f *capacityForecaster) roomAndUserLimits() (out []bus.Limit) {
	addIfHigh := func(l bus.Limit) {
		if l.Limit > 0 && float64(l.Used) >= minListedUsageRatio*float64(l.Limit) {
			out = append(out, l)
		}
	}
	state := f.cfg.View.State()

	// Each room has a size-limited list of its deleted ("hidden") messages, which is shorter below storage format level
	// 7. Ordinary members may fill only half of it, so report that limit. The rest is for owners.
	hiddenLimit := bus.MaxDeletedSetBytes / 2
	if state.Level < stream.Level7 {
		hiddenLimit = bus.MaxSequences / 2
	}
	// Count the rooms that each user has created, and the space that is charged to each user's quota (the room's
	// payer). Users can rotate their keys, so both maps are keyed by the newest one.
	roomsCreated := map[bus.UserKey]int64{}
	bytesReserved := map[bus.UserKey]int64{}
	for _, r := range state.Rooms() {
		addIfHigh(bus.Limit{
			Name: limitHidden + " " + string(r.ID), What: fmt.Sprintf("the list of hidden messages of room %s", r.ID),
			Used: int64(len(r.Hidden)), Limit: int64(hiddenLimit),
			Next: bus.Command("unibusctl room show %s", r.ID),
		})
		if r.Exists() {
			roomsCreated[state.NewestKey(r.Creator)]++
		}
		if bytes := r.ReservedBytes(); bytes > 0 {
			bytesReserved[state.Payer(r.ID)] += bytes
		}
	}

	for _, u := range state.Users() {
		if !u.Kind().MayJoinRooms() || !u.ActiveAt(state.Now) {
			continue
		}
		if userAccess, err := state.Access(u.Key); err == nil && userAccess != nil {
			addIfHigh(bus.Limit{
				Name: limitMember + " " + u.Key.NKey(), What: fmt.Sprintf("the rooms in which %s may be", u.Handle),
				Used: int64(len(userAccess.Rooms)), Limit: bus.MaxRoomsPerUser,
				Next: bus.Command("unibusctl user show %s", u.Handle),
			})
		}

		if u.Role == bus.Admin { // admins have no quota
			continue
		}
		limits := f.cfg.MemberLimits.Times(u.Budget) // Budget is the user's multiple of the default quota; 0 means 1
		raiseCommand := bus.Command("unibusctl user set %s --budget %d", u.Handle, 2*max(u.Budget, 1))
		addIfHigh(bus.Limit{
			Name: limitBudget + " rooms " + u.Key.NKey(),
			What: fmt.Sprintf("the rooms that %s may make", u.Handle),
			Used: roomsCreated[u.Key], Limit: limits.Rooms, Next: raiseCommand,
		})
		addIfHigh(bus.Limit{
			Name: limitBudget + " space " + u.Key.NKey(),
			What: fmt.Sprintf("the space of the rooms of %s", u.Handle),
			Used: bytesReserved[u.Key], Limit: limits.Reserved, Next: raiseCommand,
		})
	}

	slices.SortFunc(out, func(a, b bus.Limit) int {
		return cmp.Compare(float64(b.Used)/float64(b.Limit), float64(a.Used)/float64(a.Limit))
	})
	return out[:min(len(out), maxListedLimits)]
}
