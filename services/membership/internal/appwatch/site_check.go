package appwatch

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/sites"
)

// This file decides whether messages are being skipped between a site and the cluster. A mirror or source never copies a
// sequence number twice. If its origin goes back in time, it therefore ignores the new messages that reuse those numbers,
// and nats-server reports no error and no lag.

const (
	maxSiteStreams = 100
	// skipMemory is how long a site is reported after it has stopped skipping messages, unless its stream is recreated sooner.
	skipMemory = 7 * 24 * time.Hour
	// maxComparedBytes is the largest average message size at which a check fetches a message. The answer contains the
	// payload in base64, and would close the link if that exceeded max_payload.
	maxComparedBytes = 32 << 10
	// maxComparisonRetries ends the attempts to fetch a message, which may be the rare large one that closes the link.
	maxComparisonRetries = 3
	maxStreamName        = 255
)

// siteCheck is the result of asking a site about its streams. It never changes once it is shared.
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

// siteStream is what the next check of a site's stream is compared with.
type siteStream struct {
	Name string `json:"name"`
	// The site's times are kept as Unix nanoseconds, because Go decodes some times that it then refuses to encode.
	Created  int64  `json:"created"`
	LastSeq  uint64 `json:"last_seq"`
	LastAt   int64  `json:"last_at,omitzero"`
	IsMirror bool   `json:"mirror,omitzero"` // of one of the cluster's streams

	// Awaited is the position of the reader while that is beyond the end of the origin. The two are read at different moments,
	// so it only counts once the next check has seen the same.
	Awaited    uint64    `json:"awaited,omitzero"`
	IsSkipping bool      `json:"skipping,omitzero"`
	SkippedAt  time.Time `json:"skipped_at,omitzero"` // when it was found to have reused sequence numbers
}

func (s siteStream) hasProblem(now time.Time) bool {
	return s.IsSkipping || (!s.SkippedAt.IsZero() && now.Sub(s.SkippedAt) < skipMemory)
}

func (c *siteCheck) next() *siteCheck {
	next := *c
	next.Round++
	return &next
}

// update asks the site, and compares its answer with the previous one and with the cluster's streams in f.
func (c *siteCheck) update(ctx context.Context, server siteServer, s *site, f *mergedStats, now time.Time) {
	last := *c
	c.Version = s.Version
	answer, err := server.streams(ctx)
	if err != nil {
		c.Failures++
		return
	}
	c.Failures = 0
	c.At = now
	c.LinkStart = s.Since
	c.Backlog = backlogOf(answer)
	c.Streams = nil
	for _, info := range answer.List {
		position, isRead := s.positionIn(info.Config.Name, last.At)
		readsCluster := slices.ContainsFunc(info.Config.Origins(), func(o jsapi.Origin) bool { return sites.IsInCluster(o.Selection) })
		if isCopied := isRead || readsCluster; !isCopied || !isStreamName(info.Config.Name) || len(c.Streams) == maxSiteStreams {
			continue
		}
		before := last.find(info)
		record := before
		record.LastSeq = info.State.LastSeq
		record.LastAt = unixNanos(info.State.LastTime)
		record.IsMirror = readsCluster && info.Config.Mirror != nil
		if record.IsMirror {
			origin := f.streamsByKey[streamKey{s.Account, info.Config.Mirror.Name}]
			if origin != nil && origin.isSettledSince(last.At) && !last.At.IsZero() {
				record.comparePositions(min(before.LastSeq, record.LastSeq), origin.LastSeq, now)
			}
		} else {
			if position != nil {
				record.comparePositions(*position, record.LastSeq, now)
			}
			isRewound := record.LastSeq < before.LastSeq
			if !isRewound && !s.Since.Equal(last.LinkStart) { // a disk can only be swapped while the server is down
				isRewound, err = isRewritten(ctx, server, info, before)
			}
			if errors.Is(err, sites.ErrNoAnswer) && last.Failures < maxComparisonRetries { // a backlog may have filled the link
				*c = last
				c.Failures++
				return
			}
			if isRewound {
				record.SkippedAt = now
			}
		}
		c.Streams = append(c.Streams, record)
	}
	for _, before := range last.Streams {
		if _, isListed := answer.Find(before.Name); !isListed && !answer.IsComplete() && len(c.Streams) < maxSiteStreams {
			c.Streams = append(c.Streams, before)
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

// comparePositions takes the position of a reader, and the end of its origin at a later moment.
func (s *siteStream) comparePositions(position, end uint64, now time.Time) {
	if s.IsSkipping && end >= s.Awaited {
		s.SkippedAt = now
	}
	s.IsSkipping = position > end && s.Awaited > 0
	s.Awaited = 0
	if position > end {
		s.Awaited = position
	}
}

// isRewritten reports whether a different message now has the sequence number at which the stream ended before. That
// finds a site that was restored from an image, and has already written past its old position.
func isRewritten(ctx context.Context, server siteServer, info jsapi.StreamInfo, before siteStream) (bool, error) {
	state := info.State
	isUnchanged := state.LastSeq == before.LastSeq && unixNanos(state.LastTime) == before.LastAt
	isGone := state.Messages == 0 || state.FirstSeq > before.LastSeq
	if isUnchanged || isGone || before.LastAt == 0 || uint64(state.Bytes)/state.Messages > maxComparedBytes {
		return false, nil
	}
	at, err := server.storedAt(ctx, before.Name, before.LastSeq)
	return err == nil && unixNanos(at) != before.LastAt, err
}

func unixNanos(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

func (r *streamRecord) isSettledSince(t time.Time) bool {
	return r.Leader != "" && !r.IsRestoring && r.MeasuredAt.After(t)
}

func backlogOf(answer sites.Streams) *uint64 {
	var sum uint64
	for _, info := range answer.List {
		origins := info.Sources
		if info.Mirror != nil {
			origins = []jsapi.OriginInfo{*info.Mirror}
		}
		for _, o := range origins {
			if !sites.IsInCluster(o.Selection) {
				continue
			}
			if o.Silence < 0 || o.Silence > heartbeatTimeout || o.Error != nil {
				return nil
			}
			sum += o.Lag
		}
	}
	if !answer.IsComplete() {
		return nil
	}
	return &sum
}

// isStreamName reports whether a name from a site is safe to use as a token of a subject.
func isStreamName(name string) bool {
	isForbidden := func(r rune) bool { return r <= ' ' || strings.ContainsRune(".*>", r) }
	return name != "" && len(name) <= maxStreamName && !strings.ContainsFunc(name, isForbidden)
}
