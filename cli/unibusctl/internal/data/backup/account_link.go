package backup

import (
	"context"

	"golang.org/x/sync/semaphore"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// maxBytesInFlight limits the total bytes in flight for all streams that are transferred in one direction.
const maxBytesInFlight = 3 * streamio.SnapshotWindow / 2

// transferLimiter lets small streams, whose transfers are mostly round trips, share a connection. Large streams take
// turns, because requests wait behind all bytes in flight.
type transferLimiter struct{ free *semaphore.Weighted }

func newTransferLimiter() transferLimiter {
	return transferLimiter{semaphore.NewWeighted(maxBytesInFlight)}
}

// acquire waits until a stream of this size may be transferred. Call release when the transfer ends. If ctx is
// canceled, acquire returns immediately.
//
// l.free is a weighted semaphore with maxBytesInFlight bytes, and each transfer holds a share of them.
func (l transferLimiter) acquire(ctx context.Context, bytes int64) (release func()) {
	// Each transfer needs a subscription. A backup login may have 16, which must suffice for uploads, downloads and
	// requests, so each direction gets 7.
	const maxStreams = 7

	// The share is the stream's size, within two bounds. It is at least a seventh of the total, so at most seven
	// transfers run at once. It is at most the transfer window, because no more than that is ever in flight. The window
	// is always the larger bound.
	share := min(max(bytes, maxBytesInFlight/maxStreams), streamio.WindowFor(bytes))

	if l.free.Acquire(ctx, share) != nil {
		return func() {}
	}
	return func() { l.free.Release(share) }
}
