package appwatch

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/sites"
)

const (
	// maxOrigins bounds the origins that are kept of one stream. A stream can have one for each remote site.
	maxOrigins = 1000
	// heartbeatTimeout is well above the second after which an origin without messages sends a heartbeat.
	heartbeatTimeout = 5 * time.Second
)

// originRecord has the figures of a stream that is mirrored or sourced, and what their next reading is compared with.
type originRecord struct {
	bus.AppOrigin
	// QuietSince is by the watcher's clock, because a new leader does not know when its predecessor has heard of the origin.
	QuietSince time.Time  `json:"quiet_since,omitzero"`
	Growth     *growth    `json:"growth,omitempty"`
	Domain     bus.Handle `json:"domain,omitempty"`  // the site or account that has the origin
	Position   uint64     `json:"position,omitzero"` // the stream ignores the origin's messages up to this one
}

// followOrigins judges the origins in the leader's reading of a stream.
func (r *streamRecord) followOrigins(s *serverStream, last *streamRecord) {
	now := r.MeasuredAt
	patience := patienceOf(r.AppIntent)
	origins := describeOrigins(s, now)
	for i := range origins {
		o := &origins[i]
		var before originRecord
		if at := slices.IndexFunc(last.Followed, o.isSameAs); at >= 0 && now.Sub(last.MeasuredAt) <= maxHistoryGap {
			before = last.Followed[at]
		}
		o.Growth = before.Growth.with(o.Lag, now)
		isQuiet := !o.QuietSince.IsZero()
		if isQuiet && !before.QuietSince.IsZero() {
			o.QuietSince = before.QuietSince
		}
		switch {
		case isQuiet && now.Sub(o.QuietSince) >= patience:
			o.Condition = bus.AppSilent
			o.SilentSince = o.QuietSince
		case o.Growth.isBehind(o.Lag, now, patience):
			o.Condition = bus.AppBehind
		}
	}
	slices.SortFunc(origins, compareOrigins)
	r.Followed = slices.Clone(origins[:min(len(origins), maxOrigins)])
}

func (o *originRecord) isSameAs(other originRecord) bool {
	return o.Name == other.Name && o.External == other.External && o.Domain == other.Domain
}

// describeOrigins takes sources together that differ only in their subjects.
func describeOrigins(s *serverStream, now time.Time) []originRecord {
	reported := s.Sources
	if s.Mirror != nil {
		reported = []serverOrigin{*s.Mirror}
	}
	origins := map[originRecord]originRecord{}
	for _, source := range reported {
		key := originRecord{Domain: sites.DomainOf(source.External)}
		key.AppOrigin = bus.AppOrigin{Name: source.Name, Mirror: s.Mirror != nil, External: source.External != nil, Condition: bus.AppOK}
		o := cmp.Or(origins[key], key)
		o.Position = max(o.Position, s.positionIn(source))
		o.Lag += source.Lag
		o.ErrorCode = max(o.ErrorCode, source.Error.Code)
		if source.Silence < 0 || source.Silence > heartbeatTimeout || source.Error.Code != 0 {
			o.QuietSince = now
		}
		origins[key] = o
	}
	return slices.Collect(maps.Values(origins))
}

func (s *serverStream) positionIn(origin serverOrigin) (position uint64) {
	switch {
	case s.Mirror != nil:
		return s.State.LastSeq
	case origin.Seq > 0:
		return origin.Seq
	}
	for _, source := range s.Config.Sources {
		if source.Name == origin.Name && sites.DomainOf(source.External) == sites.DomainOf(origin.External) {
			position = max(position, excess(source.StartSeq, 1))
		}
	}
	return position
}

// compareOrigins puts the faults first, and then the origins that may become one.
func compareOrigins(a, b originRecord) int {
	return cmp.Or(
		cmp.Compare(conditionRank(a.Condition), conditionRank(b.Condition)),
		b.QuietSince.Compare(a.QuietSince),
		cmp.Compare(b.Lag, a.Lag),
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Domain, b.Domain),
	)
}

// listOrigins returns the stream's origins. It compares a mirror with its origin, which another node may have read.
func (r *streamRecord) listOrigins(streams map[streamKey]*streamRecord) (origins []bus.AppOrigin) {
	for _, o := range r.Followed {
		origin := streams[streamKey{r.Account, o.Name}]
		if o.Mirror && !o.External && origin != nil && origin.Leader != "" && r.hasDivergedFrom(origin) {
			o.Condition = bus.AppDiverged
		}
		origins = append(origins, o.AppOrigin)
	}
	return origins
}

// hasDivergedFrom reports whether a mirror has messages that cannot be from this origin. The server does not notice if an origin is
// created again, and skips the sequence numbers that the mirror has. A restored origin is new too, but its messages keep their
// numbers and times.
func (r *streamRecord) hasDivergedFrom(origin *streamRecord) bool {
	isForeign := func(seq uint64, at time.Time) bool {
		isTooOld := seq >= origin.FirstSeq && at.Before(origin.FirstAt)
		return at.Before(origin.CreatedAt) && (seq > origin.LastSeq || isTooOld)
	}
	if r.Messages == 0 {
		return r.CreatedAt.Before(origin.CreatedAt) && r.LastSeq > origin.LastSeq && r.StoredAt.Before(origin.CreatedAt)
	}
	return isForeign(r.FirstSeq, r.FirstAt) || isForeign(r.LastSeq, r.LastAt)
}
