package appwatch

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/sites"
)

// This file monitors origins: the streams that a mirror or sourcing stream copies its messages from.

const (
	// maxOrigins limits how many origins are tracked per stream. A stream can have one for each remote site.
	maxOrigins = 1000
	// heartbeatTimeout is how long an origin can be silent before it counts as quiet. An idle origin sends a
	// heartbeat every second.
	heartbeatTimeout = 5 * time.Second
)

// originRecord holds the statistics for one origin, and the history needed to evaluate the next poll.
type originRecord struct {
	bus.AppOrigin
	// QuietSince is when the watcher first saw the origin unresponsive, or zero. It uses the watcher's clock,
	// because a new stream leader doesn't know when the previous leader last heard from the origin.
	QuietSince time.Time      `json:"quiet_since,omitzero"`
	Growth     *backlogGrowth `json:"growth,omitempty"`
	Domain     bus.Handle     `json:"domain,omitempty"`  // the site or account that has the origin
	Position   uint64         `json:"position,omitzero"` // the stream ignores the origin's messages up to this sequence
}

// updateOrigins sets r.TrackedOrigins to the streams that s mirrors or sources, and flags those that have gone
// silent or that s is falling behind. s must come from the stream's leader. last is the record of the previous poll.
func (r *streamRecord) updateOrigins(s *serverStream, last *streamRecord) {
	now := r.MeasuredAt
	gracePeriod := declaredGracePeriod(r.AppIntent)

	origins := collectOrigins(s, now)
	for i := range origins {
		origin := &origins[i]

		// Carry over the origin's history, unless the previous poll is too old.
		var previous originRecord
		if j := slices.IndexFunc(last.TrackedOrigins, origin.isSameAs); j >= 0 &&
			now.Sub(last.MeasuredAt) <= maxHistoryGap {
			previous = last.TrackedOrigins[j]
		}
		origin.Growth = previous.Growth.afterPoll(origin.Lag, now)
		isQuiet := !origin.QuietSince.IsZero()
		if isQuiet && !previous.QuietSince.IsZero() {
			origin.QuietSince = previous.QuietSince
		}

		switch {
		case isQuiet && now.Sub(origin.QuietSince) >= gracePeriod:
			origin.Condition = bus.AppSilent
			origin.SilentSince = origin.QuietSince
		case origin.Growth.isBehind(origin.Lag, now, gracePeriod):
			origin.Condition = bus.AppBehind
		}
	}

	// If there are too many origins, keep the unhealthiest.
	slices.SortFunc(origins, compareOrigins)
	r.TrackedOrigins = slices.Clone(origins[:min(len(origins), maxOrigins)])
}

func (o *originRecord) isSameAs(other originRecord) bool {
	return o.Name == other.Name && o.External == other.External && o.Domain == other.Domain
}

// collectOrigins returns one record for each origin of s, that is, each stream that s mirrors or sources. A stream can
// be sourced several times with different subject filters, in which case its entries are merged.
func collectOrigins(s *serverStream, now time.Time) []originRecord {
	reported := s.Sources
	if s.Mirror != nil {
		reported = []serverOrigin{*s.Mirror}
	}

	// origins maps a blank record, which has only the fields that identify an origin, to that record with the
	// statistics filled in.
	origins := map[originRecord]originRecord{}
	for _, source := range reported {
		identity := originRecord{Domain: sites.DomainOf(source.External)}
		identity.AppOrigin = bus.AppOrigin{
			Name: source.Name, Mirror: s.Mirror != nil, External: source.External != nil, Condition: bus.AppOK,
		}

		merged := cmp.Or(origins[identity], identity) // an origin's first entry starts from the blank record
		merged.Position = max(merged.Position, s.positionIn(source))
		merged.Lag += source.Lag
		merged.ErrorCode = max(merged.ErrorCode, source.Error.Code) // keep one of the errors, if there are any; 0 means none
		// Flag the origin as quiet if the server has never heard from it (negative Silence), hasn't lately, or reports
		// an error. If it was already quiet at the previous poll, the caller replaces now with the earlier time.
		if source.Silence < 0 || source.Silence > heartbeatTimeout || source.Error.Code != 0 {
			merged.QuietSince = now
		}
		origins[identity] = merged
	}
	return slices.Collect(maps.Values(origins))
}

// positionIn returns how far s has read origin, a stream that it mirrors or sources. The result is the last
// sequence number in origin that s has copied, or is configured to skip.
func (s *serverStream) positionIn(origin serverOrigin) (position uint64) {
	switch {
	case s.Mirror != nil: // a mirror keeps the origin's sequence numbers
		return s.State.LastSeq
	case origin.Seq > 0:
		return origin.Seq
	}

	// The server reports no copied message, so use the sequence just before the configured start.
	for _, source := range s.Config.Sources {
		if source.Name == origin.Name && sites.DomainOf(source.External) == sites.DomainOf(origin.External) {
			position = max(position, subOrZero(source.StartSeq, 1)) // StartSeq-1, or 0 if unset
		}
	}
	return position
}

// compareOrigins sorts failing origins first, followed by those likely to fail: the quiet ones, and then those
// with the most lag.
func compareOrigins(a, b originRecord) int {
	return cmp.Or(
		cmp.Compare(conditionRank(a.Condition), conditionRank(b.Condition)),
		b.QuietSince.Compare(a.QuietSince), // reversed, so that the zero time of an origin that isn't quiet sorts last
		cmp.Compare(b.Lag, a.Lag),
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Domain, b.Domain),
	)
}

// listOrigins returns the status of the streams that r mirrors or sources. If r mirrors a stream in the same
// account and no longer matches it, that origin is marked as diverged.
//
// allStreams must combine the records from all nodes, because the origin's leader may be on another node.
func (r *streamRecord) listOrigins(allStreams map[streamKey]*streamRecord) (origins []bus.AppOrigin) {
	for _, origin := range r.TrackedOrigins {
		originStream := allStreams[streamKey{r.Account, origin.Name}]
		if origin.Mirror && !origin.External &&
			originStream != nil && originStream.Leader != "" && r.hasDivergedFrom(originStream) {
			origin.Condition = bus.AppDiverged
		}
		origins = append(origins, origin.AppOrigin)
	}
	return origins
}

// hasDivergedFrom reports whether the mirror r holds messages of an earlier stream with origin's name. This happens
// when the origin is deleted and recreated. nats-server doesn't notice, and skips the new messages whose sequence
// numbers the mirror already has.
//
// A mirrored message that is older than the origin itself is suspicious, but no proof. An origin that was restored from
// a backup is newly created too, and has old messages with their original sequence numbers and times.
func (r *streamRecord) hasDivergedFrom(origin *streamRecord) bool {
	// So such a message also has to be one that the origin can't have restored. For example, the origin has messages 10
	// to 20, the first from Monday. It can't have had a message 25, or a message 12 from Sunday.
	isFromEarlierOrigin := func(seq uint64, storedAt time.Time) bool {
		contradictsOrder := seq >= origin.FirstSeq && storedAt.Before(origin.FirstAt)
		return storedAt.Before(origin.CreatedAt) && (seq > origin.LastSeq || contradictsOrder)
	}

	// An empty mirror has only the sequence and time of the last message that it once held.
	if r.Messages == 0 {
		return r.CreatedAt.Before(origin.CreatedAt) && r.LastSeq > origin.LastSeq && r.EmptyMirrorLastAt.Before(origin.CreatedAt)
	}
	return isFromEarlierOrigin(r.FirstSeq, r.FirstAt) || isFromEarlierOrigin(r.LastSeq, r.LastAt)
}
