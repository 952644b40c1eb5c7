package streamcopy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

// This file finds out how far the mirrors and sources on both sides have read their origin streams.

const (
	// maxSilence is how long an origin can be silent and still count as connected. Its heartbeats are far more
	// frequent.
	maxSilence = 30 * time.Second
	// catchUpTimeout limits the wait for a mirror or source to catch up with its origins.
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

// isCaughtUpWith reports whether the stream has received all messages of the named stream that it mirrors or sources.
// It returns false if the stream may be full, because a stream that rejects messages can report no lag although it is
// missing some.
func (s *streamInfo) isCaughtUpWith(name string) bool {
	infos := slices.DeleteFunc(slices.Clone(s.originInfos()), func(o jsapi.OriginInfo) bool { return o.Name != name })
	isBehind := slices.ContainsFunc(infos, func(o jsapi.OriginInfo) bool { return o.Lag > 0 || !isConnected(o) })
	return len(infos) > 0 && !isBehind && !s.mayBeFull()
}

// mayBeFull reports whether the stream may be rejecting new messages because of its limits.
func (s *streamInfo) mayBeFull() bool {
	limits := s.Config
	isAtLimit := (limits.MaxMsgs > 0 && int64(s.State.Messages) >= limits.MaxMsgs) || (limits.MaxBytes > 0 && int64(s.State.Bytes) > limits.MaxBytes/2)
	return limits.Discard == "new" && (isAtLimit || limits.DiscardPerSubject)
}

// findSources returns how far the old stream has read each of the streams that it sources (its origins), so that the
// copy can resume there. It returns nil in a rehearsal.
func (j *job) findSources(ctx context.Context, r *reader) ([]streamio.SourcePosition, error) {
	if !j.run.Final {
		return nil, nil
	}

	var reported *streamio.SourcePositions
	if r.version >= versionReportsSources {
		reported = streamio.SourcePositionsOf(j.old.StreamInfo)
	}
	positions, err := j.writer.FindSources(reported, r.readFunc(ctx))

	// The server may not report an exact position. But the applications are stopped, so a source that has caught up is
	// at the end of its origin. This applies only to an origin in the same account that isn't read through a named
	// consumer.
	for i, p := range positions {
		lastSeq, isKnown := j.originLastSeqs[p.Name]
		isReadDirectly := p.External == nil && p.Consumer == nil
		if isKnown && isReadDirectly && j.old.isCaughtUpWith(p.Name) {
			positions[i].CatchUp(lastSeq)
		}
	}
	return positions, err
}

// waitForOrigins waits up to catchUpTimeout for the job's stream, on the side that c connects to, to catch up with the
// streams that it mirrors or sources, and reports whether it did. It considers only those that are shared by another
// account, and those in the same account for which exists returns true.
func (j *job) waitForOrigins(ctx context.Context, c *streamio.Client, exists func(name string) bool) bool {
	errBehind := errors.New("the mirror or source has not caught up with its origin stream")
	return streamio.Retry(ctx, catchUpTimeout, func() error {
		current, err := fetchState(ctx, c, j.name(), nil)
		if err != nil {
			return err
		}

		for _, o := range current.originInfos() {
			// A stream that is full may never get rid of its lag, so don't wait for that.
			isBehind := !isConnected(o) || (o.Lag > 0 && !current.mayBeFull())
			isInSameAccount := j.old.Config.Follows(o.Name) && exists(o.Name)
			if isBehind && (isInSameAccount || j.isSharedOrigin(o)) {
				return errBehind
			}
		}
		return nil
	}) == nil
}

// waitForSourcingConsumers waits, in a final run, until the mirrors and sources of an old stream with interest
// retention have received all its messages. It rejects the copy if that takes too long.
//
// Such a stream keeps a message only while a consumer needs it. The consumers that the server creates for mirrors and
// sources aren't copied, because they are named after the old account. So the copy would drop their messages before new
// consumers exist.
func (j *job) waitForSourcingConsumers(ctx context.Context) error {
	if !j.run.Final || j.old.Config.Retention != "interest" {
		return nil
	}

	return streamio.Retry(ctx, catchUpTimeout, func() error {
		consumers, err := j.run.Old.Consumers(ctx, j.name())
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}

		for _, c := range consumers {
			if jsapi.ConsumerConfigOf(c.Config).Sourcing && (c.Pending > 0 || c.Unacknowledged > 0) {
				const format = "it keeps messages for a mirror or source that is behind: let that catch up, or delete its consumer %s to give them up"
				return &permanentError{Refused, fmt.Sprintf(format, c.Name)}
			}
		}
		return nil
	})
}
