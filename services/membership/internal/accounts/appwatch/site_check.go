package appwatch

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/natsd/jsapi"
)

// This file decides whether messages are being skipped between a site and the cluster. A mirror or source never copies a
// sequence number twice. If its origin goes back in time, it therefore ignores the new messages that reuse those numbers,
// and nats-server reports no error and no lag.

const (
	maxSiteStreams = 100
	// skipReportPeriod is how long a site is reported after it has stopped skipping messages, unless its stream is
	// recreated sooner.
	skipReportPeriod = 7 * 24 * time.Hour
	// maxComparedBytes is the largest average message size at which a check fetches a message. The answer contains the
	// payload in base64, and would close the link if that exceeded max_payload.
	maxComparedBytes = 32 << 10
	// maxComparisonRetries limits the attempts to fetch a message, which may be the rare large one that closes the
	// link.
	maxComparisonRetries = 3
	maxStreamName        = 255
)

// siteCheck is the result of querying a remote site about its streams. It is immutable once shared.
type siteCheck struct {
	Round     uint64    `json:"round"`             // orders the checks of different nodes without relying on their clocks
	Failures  int       `json:"failures,omitzero"` // checks in a row that the site hasn't answered
	At        time.Time `json:"at,omitzero"`       // of the last answer
	LinkStart time.Time `json:"link_start,omitzero"`
	Version   string    `json:"version,omitempty"`
	IsCloned  bool      `json:"cloned,omitzero"`
	Backlog   *uint64   `json:"backlog,omitempty"` // what the site has yet to copy; nil if it doesn't know

	Streams []siteStream `json:"streams,omitempty"` // those that are copied to or from the cluster
}

// siteStream holds what the next check needs to know about one of a site's streams.
type siteStream struct {
	Name string `json:"name"`
	// The site's times are kept as Unix nanoseconds, because Go decodes some times that it then refuses to encode.
	Created  int64  `json:"created"`
	LastSeq  uint64 `json:"last_seq"`
	LastAt   int64  `json:"last_at,omitzero"`
	IsMirror bool   `json:"mirror,omitzero"` // of one of the cluster's streams

	// PositionWhenAhead is the position of the stream that copies, while that is beyond the end of its origin, and
	// otherwise 0. The two are read at different times, so this counts as skipping only if the next check sees it too.
	PositionWhenAhead uint64    `json:"awaited,omitzero"`
	IsSkipping        bool      `json:"skipping,omitzero"`
	SkippedAt         time.Time `json:"skipped_at,omitzero"` // when it was found to have reused sequence numbers
}

func (s siteStream) hasProblem(now time.Time) bool {
	return s.IsSkipping || (!s.SkippedAt.IsZero() && now.Sub(s.SkippedAt) < skipReportPeriod)
}

// next returns a copy of c for the next round.
func (c *siteCheck) next() *siteCheck {
	next := *c
	next.Round++
	return &next
}

// update checks a remote site (a leaf node with its own JetStream) for a silent kind of message loss. Suppose the
// cluster has copied a site's stream up to message 100, and the site's disk is then restored from an image that ends at
// 80. The site reuses the numbers 81 to 100, and the cluster skips those new messages. The same can happen in the other
// direction.
//
// c holds the previous check on entry, and this one on return. stats has the cluster's side. If the site doesn't
// respond, update only counts that in c.Failures.
func (c *siteCheck) update(ctx context.Context, server siteServer, site *site, stats *mergedStats, now time.Time) {
	last := *c
	c.Version = site.Version
	response, err := server.streams(ctx)
	if err != nil {
		c.Failures++
		return
	}

	c.Failures = 0
	c.At = now
	c.LinkStart = site.Since
	c.Backlog = siteBacklog(response)
	c.Streams = nil

	for _, info := range response.List {
		clusterPosition, isReadByCluster := site.positionIn(info.Config.Name, last.At) // how far the cluster has read this stream; nil if unknown
		readsCluster := slices.ContainsFunc(info.Config.Origins(),
			func(o jsapi.Origin) bool { return sites.IsInCluster(o.Selection) })

		// Track only the streams that are copied in either direction and have a valid name, up to a limit.
		isCopied := isReadByCluster || readsCluster
		if !isCopied || !isStreamName(info.Config.Name) || len(c.Streams) == maxSiteStreams {
			continue
		}

		previous := last.find(info)
		record := previous
		record.LastSeq = info.State.LastSeq
		record.LastAt = unixNanos(info.State.LastTime)
		record.IsMirror = readsCluster && info.Config.Mirror != nil
		if record.IsMirror {
			// The site mirrors a stream of the cluster. Check that the mirror isn't ahead of that origin.
			//
			// The mirror's position must be older than the origin's, or new messages would make it seem ahead. So use
			// the position from the previous check, and an origin that was polled after it. If the mirror has gone back
			// since, its lower position counts.
			origin := stats.streamsByKey[streamKey{site.Account, info.Config.Mirror.Name}]
			if origin != nil && origin.isReliableSince(last.At) && !last.At.IsZero() {
				record.comparePositions(min(previous.LastSeq, record.LastSeq), origin.LastSeq, now)
			}
		} else {
			// Otherwise the cluster copies from the site. Check that the cluster isn't ahead of the site's stream.
			if clusterPosition != nil {
				record.comparePositions(*clusterPosition, record.LastSeq, now)
			}

			// Also check whether the site's stream has gone back. If it has already grown past its old end, the only
			// sign is a different message at the old last sequence. Fetch that only if the site has reconnected since
			// the previous check, because restoring a disk interrupts the connection.
			hasGoneBack := record.LastSeq < previous.LastSeq
			if !hasGoneBack && !site.Since.Equal(last.LinkStart) {
				hasGoneBack, err = isLastMessageReplaced(ctx, server, info, previous)
			}
			if errors.Is(err, sites.ErrNoAnswer) && last.Failures < maxComparisonRetries {
				// That fetch got no response, perhaps because a backlog has congested the link. Discard this whole
				// check, so that the next one tries again. After any other error, or too many tries, assume that the
				// message is unchanged.
				*c = last
				c.Failures++
				return
			}
			if hasGoneBack {
				record.SkippedAt = now
			}
		}
		c.Streams = append(c.Streams, record)
	}

	// If the site's list was truncated, keep the records of the streams that it left out.
	if response.IsComplete() {
		return
	}
	for _, previous := range last.Streams {
		if _, isListed := response.Find(previous.Name); !isListed && len(c.Streams) < maxSiteStreams {
			c.Streams = append(c.Streams, previous)
		}
	}
}

// find returns the record of a stream, or an empty one if the stream is new or was recreated.
func (c *siteCheck) find(info jsapi.StreamInfo) siteStream {
	for _, s := range c.Streams {
		if s.Name == info.Config.Name && s.Created == unixNanos(info.Created) {
			return s
		}
	}
	return siteStream{Name: info.Config.Name, Created: unixNanos(info.Created)}
}

// comparePositions detects a mirror or source that skips messages because its origin has lost some. position is how far
// it has copied, and originLastSeq, which must have been read later, is where the origin ends.
//
// For example, the mirror is at 100, and the origin has been restored to 80:
//  1. The first check only notes the position, because the two numbers were read at different times.
//  2. If the mirror is still ahead at the next check, IsSkipping is set. The origin's new messages 81 to 100 are being
//     skipped.
//  3. Once the origin reaches 100, IsSkipping is cleared, and SkippedAt records that messages were skipped.
func (s *siteStream) comparePositions(position, originLastSeq uint64, now time.Time) {
	if s.IsSkipping && originLastSeq >= s.PositionWhenAhead {
		s.SkippedAt = now // step 3
	}

	s.IsSkipping = position > originLastSeq && s.PositionWhenAhead > 0 // ahead now, and at the previous check too

	// Note for the next check whether it is ahead now. 0 means that it isn't.
	s.PositionWhenAhead = 0
	if position > originLastSeq {
		s.PositionWhenAhead = position
	}
}

// isLastMessageReplaced reports whether a different message now has the sequence number at which a site's stream ended at the
// previous check. That detects a site that was restored from an image and has already written past its old position. It
// returns false if the message can't be compared, because it is gone or may be too large to fetch.
func isLastMessageReplaced(ctx context.Context, server siteServer, info jsapi.StreamInfo, previous siteStream) (bool, error) {
	state := info.State
	isUnchanged := state.LastSeq == previous.LastSeq && unixNanos(state.LastTime) == previous.LastAt
	isGone := state.Messages == 0 || state.FirstSeq > previous.LastSeq

	// Skip the comparison also if the previous time is unknown, or if the stream's average message is too large.
	if isUnchanged || isGone || previous.LastAt == 0 || uint64(state.Bytes)/state.Messages > maxComparedBytes {
		return false, nil
	}

	at, err := server.storedAt(ctx, previous.Name, previous.LastSeq)
	return err == nil && unixNanos(at) != previous.LastAt, err
}

func unixNanos(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// isReliableSince reports whether the record was polled after t, from a stream that has a leader and isn't being
// restored.
func (r *streamRecord) isReliableSince(t time.Time) bool {
	return r.Leader != "" && !r.IsRestoring && r.MeasuredAt.After(t)
}

// siteBacklog returns how many messages a remote site's mirrors and sources have yet to copy from the cluster. It
// returns nil if that is unknown, because one of them is out of contact or the site's stream list is truncated.
func siteBacklog(response sites.Streams) *uint64 {
	var sum uint64
	for _, info := range response.List {
		origins := info.Sources
		if info.Mirror != nil {
			origins = []jsapi.OriginInfo{*info.Mirror}
		}
		for _, origin := range origins {
			if !sites.IsInCluster(origin.Selection) {
				continue
			}
			if origin.Silence < 0 || origin.Silence > heartbeatTimeout || origin.Error != nil { // Silence is the time since the last contact, and negative if there was none
				return nil
			}
			sum += origin.Lag
		}
	}

	if !response.IsComplete() {
		return nil
	}
	return &sum
}

// isStreamName reports whether a name from a site is safe to use as a token of a subject.
func isStreamName(name string) bool {
	isForbidden := func(r rune) bool { return r <= ' ' || strings.ContainsRune(".*>", r) }
	return name != "" && len(name) <= maxStreamName && !strings.ContainsFunc(name, isForbidden)
}
