package sys

import (
	"context"
	"strings"
)

// MetaHealth is a server's report on its JetStream metadata.
type MetaHealth struct{ Status, Error string }

// IsCurrent reports whether the server has applied the metadata leader's log.
func (h MetaHealth) IsCurrent() bool { return h.Status == "ok" }

// HasReplayed reports whether the server has finished replaying the metadata on its own disk.
func (h MetaHealth) HasReplayed() bool {
	// Only after its replay does the server complain that it has no meta leader, or isn't current with it.
	return h.IsCurrent() || strings.Contains(h.Error, "meta leader")
}

// ReadMetaHealth asks the monitoring port at baseURL, such as "http://127.0.0.1:8222", about the server's metadata.
func ReadMetaHealth(ctx context.Context, baseURL string) (health MetaHealth, err error) {
	m, err := NewTransientMonitor(baseURL)
	if err != nil {
		return health, err
	}
	// An unhealthy server responds with status 503 and the same fields.
	_, err = m.get(ctx, "/healthz?js-meta-only=true", maxPolledBytes, &health)
	return health, err
}
