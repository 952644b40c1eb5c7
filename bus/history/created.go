package history

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// originKey marks, in its metadata, a stream that was created at level 8 or later. A stream that
// is raised to that level does not get it.
const originKey = "unibus-created-at-level"

func metadata(level stream.Level) map[string]string {
	m := level.Mark()
	if level >= stream.Level8 {
		m[originKey] = "8"
	}
	return m
}

// Created returns when the stream of a room was created. Messages from before that time come from
// a backup, and later ones may reuse the sequence numbers of lost ones. It returns zero for a
// stream from before level 8, since no node has noted which readers have dealt with that.
func Created(info *jetstream.StreamInfo) time.Time {
	if info.Config.Metadata[originKey] == "" {
		return time.Time{}
	}
	return info.Created
}
