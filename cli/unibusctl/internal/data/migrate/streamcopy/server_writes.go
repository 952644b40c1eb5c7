package streamcopy

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"unibus.internal/internal/natsd/snapshot"
)

// This file tells the messages that the old server writes by itself from those that applications publish. The server
// keeps writing after all applications have stopped, and the requests of a copy even cause some of those messages.

var errApplicationMessage = errors.New("the message may have been published by an application rather than the server")

func isServerSubject(subject string) bool {
	return strings.HasPrefix(subject, "$JS.") || strings.HasPrefix(subject, "$SYS.")
}

// isServerMessage reports whether m is an advisory, the marker of an expired key, or the message of a schedule.
func isServerMessage(m snapshot.Message) bool {
	isMarker := bytes.Contains(m.Header, []byte("\r\nNats-Marker-Reason: MaxAge\r\n"))
	isScheduled := bytes.Contains(m.Header, []byte("\r\nNats-Scheduler:")) && bytes.Contains(m.Header, []byte("\r\nNats-Schedule-Next:"))
	return isServerSubject(m.Subject) || isMarker || isScheduled
}

// withoutServerWrites hides the messages, such as advisories, that the old server has itself stored in a stream since
// an earlier state (before), so that they don't count as application activity. If all new messages are from the server,
// it returns a copy of current with the earlier last sequence. Otherwise, or if any new message is gone or unreadable,
// it returns current.
func (s Sides) withoutServerWrites(ctx context.Context, before fingerprint, current *streamInfo) *streamInfo {
	if current.State.LastSeq <= before.LastSeq || !s.hasOnlyServerWrites(ctx, current, before.LastSeq+1) {
		return current
	}

	adjusted := *current
	adjusted.State.LastSeq = before.LastSeq
	adjusted.State.Messages = min(current.State.Messages, before.Messages) // the new messages may have displaced older ones
	return &adjusted
}

// hasOnlyServerWrites reports whether the old server itself wrote all of the stream's messages from nextSeq on. It
// returns false if any of them is missing or can't be read.
func (s Sides) hasOnlyServerWrites(ctx context.Context, old *streamInfo, nextSeq uint64) bool {
	// A stream that stores only the server's subjects doesn't need to be read.
	hasAppSubjects := slices.ContainsFunc(old.Config.Subjects, func(subject string) bool { return !isServerSubject(subject) })
	if !hasAppSubjects && len(old.Config.Origins()) == 0 {
		return true
	}

	r, err := newReader(ctx, s.Old, old)
	if err != nil {
		return false
	}
	err = r.readOneByOne(ctx, nextSeq, func(m snapshot.Message) error {
		if m.Seq != nextSeq || !isServerMessage(m) { // a gap counts too, because the missing message may have been an application's
			return errApplicationMessage
		}
		nextSeq++
		return nil
	})
	return err == nil && nextSeq > old.State.LastSeq
}
