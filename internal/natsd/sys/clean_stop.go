package sys

import (
	"context"
	"strings"
	"time"
)

// stopPollInterval is the pause between two questions to a server, which logs a warning for each failed health check.
const stopPollInterval = 100 * time.Millisecond

// CanStopCleanly reports whether the nats-server with the monitoring port at baseURL may get SIGTERM or SIGUSR2. If
// not, kill it: it survives that like any crash, whereas a clean stop during the replay of its metadata would save the
// metadata without some consumers. Everything that stops a server must ask this first.
//
// It waits for a server that is slow or still loading its store, until ctx ends or isRunning returns false. Without an
// answer by then, the result is false.
func CanStopCleanly(ctx context.Context, baseURL string, isRunning func() bool) bool {
	for isRunning() {
		// The replay begins with the first route, which can connect at any moment. So a server that is still waiting
		// for one gets no clean stop either.
		health, err := ReadMetaHealth(ctx, baseURL)
		if err == nil && !health.hasClosedListeners() {
			return health.HasReplayed()
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(stopPollInterval):
		}
	}
	return false
}

// hasClosedListeners reports whether the server is loading its store or is already in lame duck mode. It says nothing
// about its metadata then.
func (h MetaHealth) hasClosedListeners() bool {
	return strings.HasPrefix(h.Error, "failed to be ready for connections")
}
