package streamcopy

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// This file tells the messages that the old server writes by itself from those of programs. They go on when all programs have stopped, and
// the requests of a copy cause some.

var errProgramsMessage = errors.New("the message may have been published by an application rather than the server")

func isServerSubject(subject string) bool {
	return strings.HasPrefix(subject, "$JS.") || strings.HasPrefix(subject, "$SYS.")
}

// isServerMessage reports whether m is an advisory, the marker of an expired key, or the message of a schedule.
func isServerMessage(m streamio.Message) bool {
	isMarker := bytes.Contains(m.Header, []byte("\r\nNats-Marker-Reason: MaxAge\r\n"))
	isScheduled := bytes.Contains(m.Header, []byte("\r\nNats-Scheduler:")) && bytes.Contains(m.Header, []byte("\r\nNats-Schedule-Next:"))
	return isServerSubject(m.Subject) || isMarker || isScheduled
}

// withoutServerWrites returns an old stream without its messages since before, if the server has written all of them. Otherwise it returns
// now, also if one of them is gone or cannot be read.
func (s Sides) withoutServerWrites(ctx context.Context, before fingerprint, now *streamInfo) *streamInfo {
	if now.State.LastSeq <= before.LastSeq || !s.hasOnlyServerWrites(ctx, now, before.LastSeq+1) {
		return now
	}
	without := *now
	without.State.LastSeq = before.LastSeq
	without.State.Messages = min(now.State.Messages, before.Messages) // they may have displaced others
	return &without
}

func (s Sides) hasOnlyServerWrites(ctx context.Context, old *streamInfo, next uint64) bool {
	takesOthers := slices.ContainsFunc(old.Config.Subjects, func(subject string) bool { return !isServerSubject(subject) })
	if !takesOthers && len(old.Config.Origins()) == 0 {
		return true
	}
	r, err := newReader(ctx, s.Old, old)
	if err != nil {
		return false
	}
	err = r.readOneByOne(ctx, next, func(m streamio.Message) error {
		if m.Seq != next || !isServerMessage(m) {
			return errProgramsMessage
		}
		next++
		return nil
	})
	return err == nil && next > old.State.LastSeq
}
