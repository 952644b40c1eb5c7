package partition

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/sys"
	"unibus.internal/internal/connreport"
)

// batchSize is the number of connections that are closed at once.
const batchSize = 128

// closeUsers closes the connections of users to the local server. The next check finds those that are left.
func closeUsers(ctx context.Context, cfg Config) {
	var closed int64
	for _, list := range sys.ListNode(ctx, cfg.Conn, cfg.Node, serverTimeout).Whole {
		for batch := range slices.Chunk(slices.DeleteFunc(list.Rows, isOfService), batchSize) {
			if _, hasLease := cfg.Lease(); hasLease {
				break
			}
			reportClosings(cfg.Conn, list.Server, batch)
			closed += kickAll(ctx, cfg.Conn, list.Server, batch)
		}
	}
	if closed > 0 {
		cfg.Log.Warn("this node has no routes, and has closed its clients so that they move to the other nodes", "connections", closed)
	}
}

// isOfService reports whether a connection is unibus's own. Only the credentials of users have tags.
func isOfService(c sys.Connection) bool { return len(c.Tags) == 0 }

// reportClosings gives the reason, without which the disconnects would look like an admin's kicks.
func reportClosings(nc *nats.Conn, server string, conns []sys.Connection) {
	var report connreport.Batch
	for _, c := range conns {
		report.Closings = append(report.Closings, connreport.Closing{Server: server, CID: c.CID, Reason: "no_routes"})
	}
	data, _ := json.Marshal(report)          // texts and numbers never fail
	_ = nc.Publish(connreport.Subject, data) // a report may be lost
}

// kickAll returns how many of the connections it has closed.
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
