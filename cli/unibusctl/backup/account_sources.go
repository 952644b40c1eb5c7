package backup

import (
	"bytes"
	"slices"
	"strconv"
)

// This file keeps a stream with sources from getting all their messages twice after a restore.
//
// Such a stream continues after the position in the sourceHeader of its latest message. That header also identifies the origin by its
// time of creation, which a restore cannot keep. nats-server takes an origin with another identity for a new stream, and reads it from
// the start. Without an identity it trusts the position.

// sourceHeader has the value <origin> <sequence> <filter> <transform> <subject> <identity>.
const (
	sourceHeader      = "\r\nNats-Stream-Source: "
	sourceHeaderWords = 6
)

// withoutSourceIdentity returns e without the identity of its origin, if isSameOrigin accepts the origin's name and sequence.
func withoutSourceIdentity(e entry, isSameOrigin func(origin string, seq uint64) bool) entry {
	before, rest, _ := bytes.Cut(e.header, []byte(sourceHeader))
	value, _, _ := bytes.Cut(rest, []byte("\r\n"))
	words := bytes.Split(value, []byte(" "))
	if len(words) != sourceHeaderWords {
		return e
	}
	seq, err := strconv.ParseUint(string(words[1]), 10, 64)
	if err != nil || !isSameOrigin(string(words[0]), seq) {
		return e
	}
	e.header = slices.Concat(before, []byte(sourceHeader), bytes.Join(words[:sourceHeaderWords-1], []byte(" ")), rest[len(value):])
	return e
}

func anyOrigin(string, uint64) bool { return true }

// withoutSource returns e as it was in its origin.
func withoutSource(e entry) entry {
	before, rest, isSourced := bytes.Cut(e.header, []byte(sourceHeader))
	end := bytes.Index(rest, []byte("\r\n"))
	if !isSourced || end < 0 {
		return e
	}
	e.header = slices.Concat(before, rest[end:])
	if string(e.header) == "NATS/1.0\r\n\r\n" {
		e.header = nil
	}
	return e
}

// isRestoredOrigin reports whether the origin of one of the writer's sources has, or will have, the backup's messages up to seq.
func (w *streamWriter) isRestoredOrigin(origin string, seq uint64) bool {
	account, name := w.findOrigin(origin)
	w.restorer.mu.Lock()
	defer w.restorer.mu.Unlock()
	return slices.ContainsFunc(w.restorer.report, func(report *StreamReport) bool {
		isOfBackup := report.Action == ActionWrite || report.Action == ActionSame
		return report.Account == account && report.name() == name && isOfBackup && seq <= report.LastSeq
	})
}
