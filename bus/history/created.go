package history

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// originKey marks, in its metadata, a stream that was created at level 8 or later. A stream that
// is raised to that level does not get it.
const originKey = "unibus-created-at-level"

func streamMetadata(level stream.Level) map[string]string {
	m := level.Metadata()
	if level >= stream.Level8 {
		m[originKey] = "8"
	}
	return m
}

// Created returns when a room's stream was created. Older messages come from a backup, and later ones may reuse the
// sequence numbers of lost ones. It returns zero for a stream from before level 8, because no node has recorded which
// readers have handled that restore.
func Created(info *jetstream.StreamInfo) time.Time {
	if info.Config.Metadata[originKey] == "" {
		return time.Time{}
	}
	return info.Created
}
