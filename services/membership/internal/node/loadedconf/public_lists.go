package loadedconf

import (
	"context"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// publicListsGrace is the time that "cluster rollout finish" gets to reload the servers after it has raised the level.
const publicListsGrace = time.Minute

// trackPublicLists records whether the server shows its account lists to every account, although no service of an
// earlier release can need them. That is reported once it has lasted for publicListsGrace.
func (r *Reader) trackPublicLists(isNeedless bool, now time.Time) {
	switch {
	case !isNeedless:
		r.needlessSince = time.Time{}
	case r.needlessSince.IsZero():
		r.needlessSince = now
	}
	r.last.showsListsNeedlessly = isNeedless && now.Sub(r.needlessSince) >= publicListsGrace
}

// readLevel returns the cluster's storage format level according to the server's own replica, or 0 if that is unknown.
func readLevel(ctx context.Context, server *sys.Monitor) stream.Level {
	replicas, _ := server.Streams(ctx, "CTRL") // the next poll tries again
	for _, replica := range replicas {
		if replica.Config.Name == stream.Name(stream.Users) {
			level, _ := stream.ClusterLevelIn(replica.Config.Metadata) // 0 for the level of a later release
			return level
		}
	}
	return 0
}
