package partition

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/natsd/sys"
)

// batchSize is the number of connections that are closed at once.
const batchSize = 128

// closeUsers disconnects all users from the local server, in batches, so that they move to other nodes. It is called
// when this node is cut off from the cluster. unibus's own connections stay open. Connections that it misses are found
// by the next check.
func closeUsers(ctx context.Context, cfg Config) {
	var closed int64

	// Whole contains only the connection listings that arrived completely.
	for _, listing := range sys.ListNode(ctx, cfg.Conn, cfg.Node, serverTimeout).Whole {
		for batch := range slices.Chunk(slices.DeleteFunc(listing.Rows, isServiceConn), batchSize) {
			if _, hasLease := cfg.Lease(); hasLease { // the node has reached a quorum again
				break
			}
			reportClosings(cfg.Conn, listing.Server, batch)
			closed += kickAll(ctx, cfg.Conn, listing.Server, batch)
		}
	}

	if closed > 0 {
		cfg.Log.Warn("this node has no routes, and has closed its clients so that they move to the other nodes", "connections", closed)
	}
}

// isServiceConn reports whether a connection belongs to unibus itself. Only users' credentials have tags.
func isServiceConn(c sys.Connection) bool { return len(c.Tags) == 0 }

// reportClosings publishes why conns are being closed. Without that, the disconnects would look like an admin's kicks.
func reportClosings(nc *nats.Conn, server string, conns []sys.Connection) {
	var report connreport.Batch
	for _, c := range conns {
		report.Closings = append(report.Closings, connreport.Closing{Server: server, CID: c.CID, Reason: "no_routes"})
	}
	data, _ := json.Marshal(report)          // strings and numbers can't fail to encode
	_ = nc.Publish(connreport.Subject, data) // best effort
}

// kickAll asks server to close conns, in parallel, and returns how many it closed.
func kickAll(ctx context.Context, nc *nats.Conn, server string, conns []sys.Connection) int64 {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	var closed atomic.Int64
	var kicks sync.WaitGroup
	for _, c := range conns {
		kicks.Go(func() {
			if sys.Kick(ctx, nc, server, c.CID) == sys.Closed {
				closed.Add(1)
			}
		})
	}

	kicks.Wait()
	return closed.Load()
}
