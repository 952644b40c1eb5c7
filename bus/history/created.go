package history

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// createdAtLevelKey is the metadata key that marks a stream created at storage format level 8 or later. A stream that was
// created earlier and then upgraded does not have it.
const createdAtLevelKey = "unibus-created-at-level"

func streamMetadata(level stream.Level) map[string]string {
	m := level.Metadata()
	if level >= stream.Level8 {
		m[createdAtLevelKey] = "8"
	}
	return m
}

// Created returns when a room's stream was created. Messages older than that were restored from a backup, and newer
// ones may reuse the sequence numbers of lost messages. For a stream created before storage format level 8, Created
// returns the zero time, because no node has recorded which readers have handled such a restore.
func Created(info *jetstream.StreamInfo) time.Time {
	if info.Config.Metadata[createdAtLevelKey] == "" {
		return time.Time{}
	}
	return info.Created
}
