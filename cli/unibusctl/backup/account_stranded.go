package backup

import (
	"context"
	"time"

	"unibus.internal/bus/stream"
)

// This file deals with uploads that the servers give to a dead node. They choose a random replica to receive a stream, and for four
// minutes also a replica on a node that has just died. The other replicas then wait for that node, and elect no leader.

// MaxStrandedUploads is how many further attempts a node that has just died may cost for one stream. Each takes uploadTimeout.
const MaxStrandedUploads = 12

// isStranded reports whether an upload of that age has made the stream, and has left it empty and without a leader. It compares
// ages and not times, because the clock of this machine may differ from those of the servers.
func (s streamInfo) isStranded(uploadAge time.Duration) bool {
	isNew := !s.Now.IsZero() && s.Now.Sub(s.Created) < uploadAge+stream.ClockTolerance
	isLeaderless := s.Cluster.Leader == "" && len(s.Cluster.Replicas) > 0
	return isNew && isLeaderless && s.State.LastSeq == 0
}

// removeStrandedUpload deletes the stream of a failed upload that began at that time, if it is stranded, and reports whether it has.
// Nothing is lost, because the upload has made the stream, and a stream without a leader takes no messages.
func (c *accountClient) removeStrandedUpload(ctx context.Context, name string, began time.Time) bool {
	var info streamInfo
	if c.query(ctx, "STREAM.INFO."+name, nil, &info) != nil || !info.isStranded(time.Since(began)) {
		return false
	}
	return c.deleteStream(ctx, name) == nil
}

// RemoveStrandedUpload deletes the stream of a failed upload that began at that time, if the servers have given the upload to a dead
// node. It reports whether it has.
func (c *Client) RemoveStrandedUpload(ctx context.Context, stream string, began time.Time) bool {
	return c.inner.removeStrandedUpload(ctx, stream, began)
}
