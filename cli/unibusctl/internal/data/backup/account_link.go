package backup

import (
	"context"

	"golang.org/x/sync/semaphore"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// linkBytes is what the streams that are transferred together in one direction may have in flight.
const linkBytes = 3 * streamio.SnapshotWindow / 2

// link lets small streams, whose transfers are mostly round trips, share a connection. Large ones take turns, because requests wait
// behind all bytes in flight.
type link struct{ free *semaphore.Weighted }

func newLink() link { return link{semaphore.NewWeighted(linkBytes)} }

// enter waits until there is room for a stream of this size. After an interrupt it returns at once.
func (l link) enter(ctx context.Context, bytes int64) (leave func()) {
	// Each transfer needs a subscription, and a backup login has 16 for both directions and its requests.
	const maxStreams = 7
	share := min(max(bytes, linkBytes/maxStreams), streamio.WindowFor(bytes))
	if l.free.Acquire(ctx, share) != nil {
		return func() {}
	}
	return func() { l.free.Release(share) }
}
