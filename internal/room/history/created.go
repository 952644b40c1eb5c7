package history

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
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

// MayReuseSince returns the time since which a room may have reused the sequence numbers of lost messages. That is when
// its stream was created, because a restore below storage format level 13 continues at the end of the backup.
//
// It returns the zero time if the stream has skipped those numbers. It also does for a stream created before level 8,
// because no node has recorded which readers have handled such a restore.
func MayReuseSince(info *jetstream.StreamInfo) time.Time {
	if info.Config.Metadata[createdAtLevelKey] == "" || stream.Skipped(info.Config) != "" {
		return time.Time{}
	}
	return info.Created
}
