package streamcopy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file finds out how far the mirrors and sources of both sides have come.

const (
	// maxSilence is far longer than an origin's heartbeats are apart.
	maxSilence = 30 * time.Second
	// catchUpTimeout limits the wait for a stream to get what its origins have.
	catchUpTimeout = 15 * time.Second
)

func isConnected(o jsapi.OriginInfo) bool {
	return o.Silence >= 0 && o.Silence < maxSilence && o.Error == nil
}

func (s *streamInfo) originInfos() []jsapi.OriginInfo {
	if s.Mirror != nil {
		return []jsapi.OriginInfo{*s.Mirror}
	}
	return s.Sources
}

// hasAllOf reports whether the stream has got all messages of an origin. It is false for a stream that may be full, because a stream that
// refuses messages can report no lag although it lacks some.
func (s *streamInfo) hasAllOf(name string) bool {
	infos := slices.DeleteFunc(slices.Clone(s.originInfos()), func(o jsapi.OriginInfo) bool { return o.Name != name })
	isBehind := slices.ContainsFunc(infos, func(o jsapi.OriginInfo) bool { return o.Lag > 0 || !isConnected(o) })
	return len(infos) > 0 && !isBehind && !s.mayBeFull()
}

func (s *streamInfo) mayBeFull() bool {
	limits := s.Config
	isAtLimit := (limits.MaxMsgs > 0 && int64(s.State.Messages) >= limits.MaxMsgs) || (limits.MaxBytes > 0 && s.State.Bytes > limits.MaxBytes/2)
	return limits.Discard == "new" && (isAtLimit || limits.DiscardPerSubject)
}

// findSources finds out how far the old stream has read each origin. Where its server does not say so, it is enough that the stream has
// caught up, because the programs are stopped.
func (j *job) findSources(ctx context.Context, r *reader) ([]streamio.SourcePosition, error) {
	if !j.run.Final {
		return nil, nil
	}
	var told *streamio.SourcePositions
	if r.version >= versionTellsSources {
		told = streamio.SourcePositionsOf(j.old.StreamInfo)
	}
	positions, err := j.writer.FindSources(told, r.bind(ctx))
	for i, p := range positions {
		if end, isKnown := j.originEnds[p.Name]; isKnown && p.External == nil && p.Consumer == nil && j.old.hasAllOf(p.Name) {
			positions[i].CatchUp(end)
		}
	}
	return positions, err
}

// waitForOrigins waits a while until the stream has all messages of its origins that exist or are shared, and reports whether it has.
func (j *job) waitForOrigins(ctx context.Context, c *streamio.Client, exists func(name string) bool) bool {
	errBehind := errors.New("the mirror or source has not caught up with its origin stream")
	return streamio.Retry(ctx, catchUpTimeout, func() error {
		now, err := fetchState(ctx, c, j.name(), nil)
		if err != nil {
			return err
		}
		for _, o := range now.originInfos() {
			isBehind := !isConnected(o) || (o.Lag > 0 && !now.mayBeFull())
			isOwn := j.old.Config.Follows(o.Name) && exists(o.Name)
			if isBehind && (isOwn || j.isShared(o)) {
				return errBehind
			}
		}
		return nil
	}) == nil
}

// waitForReaders returns a verdict if an interest stream keeps messages for a mirror or source. The consumer of such a reader is named
// after its account, and so is not copied. The copy would drop those messages before the reader has made a new one.
func (j *job) waitForReaders(ctx context.Context) error {
	if !j.run.Final || j.old.Config.Retention != "interest" {
		return nil
	}
	return streamio.Retry(ctx, catchUpTimeout, func() error {
		consumers, err := j.run.Old.Consumers(ctx, j.name())
		if err != nil {
			return j.run.explainOld(ctx, err)
		}
		for _, c := range consumers {
			if jsapi.ConsumerConfigOf(c.Config).Sourcing && (c.Pending > 0 || c.Unacknowledged > 0) {
				const why = "it keeps messages for a mirror or source that is behind: let that catch up, or delete its consumer %s to give them up"
				return &verdict{Refused, fmt.Sprintf(why, c.Name)}
			}
		}
		return nil
	})
}
