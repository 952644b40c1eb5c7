package sys

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// linkRetryInterval is the time between two kicks of a leaf node connection that its server has not registered yet.
const linkRetryInterval = 10 * time.Millisecond

// LeafLink identifies the connection of a leaf node.
//
// A server adds a leaf node to its account, and sends the connect event, before it registers the connection
// (nats-server leafnode.go, processLeafNodeConnect). In the meantime it answers a kick with "no such client", and
// leaves the connection out of its server-wide list. Only the account's own list has it all along.
type LeafLink struct {
	Server  string // its ID
	Node    string
	Account string // as nats-server calls it
	CID     uint64
}

// IsGone reports whether the server confirms, before ctx is canceled, that the leaf node connection no longer exists.
func (l LeafLink) IsGone(ctx context.Context, nc *nats.Conn) bool {
	filter := listRequest{ServerName: l.Node, Account: l.Account, CID: l.CID}
	listing := listConnections(ctx, nc, []string{l.Node}, filter, time.Now, func() {}).Whole[l.Server]
	return listing != nil && len(listing.Rows) == 0
}

// Kick asks the server to close the leaf node's connection, and returns the outcome. The server answers "no such
// client" (Gone) even for a leaf node that is still being registered. So on that answer, Kick retries until the
// account's connection list confirms that the connection is gone. It returns Silent if ctx is canceled first.
func (l LeafLink) Kick(ctx context.Context, nc *nats.Conn) Outcome {
	for {
		if outcome := Kick(ctx, nc, l.Server, l.CID); outcome != Gone || l.IsGone(ctx, nc) {
			return outcome
		}
		select {
		case <-ctx.Done():
			return Silent
		case <-time.After(linkRetryInterval):
		}
	}
}

// ListWithLinks lists the connections of user on the given nodes, like [List], and makes sure that links (connections
// from leaf nodes) to the given accounts are included.
//
// A server adds a new leaf node to its account a moment before it adds the connection to its server-wide list. So
// ListWithLinks also fetches each account's own list, concurrently, and merges in the leaf connections from there.
func ListWithLinks(
	ctx context.Context, nc *nats.Conn, nodes []string, user string, accounts []bus.AppAccount, now func() time.Time,
) ConnectionLists {
	byAccount := make([]ConnectionLists, len(accounts))
	var wg sync.WaitGroup
	for i, account := range accounts {
		wg.Go(func() {
			byAccount[i] = listConnections(ctx, nc, nodes, listRequest{User: user, Account: account.NATSAccount()}, now,
				func() {} /* no callback for each page of results */)
		})
	}

	all := List(ctx, nc, nodes, user, now)
	wg.Wait()
	for _, lists := range byAccount {
		all.addLeafLinks(lists)
	}
	return all
}

// addLeafLinks merges the leaf node connections from other into cl, keeping each list sorted by connection ID. A node
// that is missing in other becomes missing in cl too, but keeps the rows that are already known.
func (cl *ConnectionLists) addLeafLinks(other ConnectionLists) {
	for _, node := range other.Missing {
		if !slices.Contains(cl.Missing, node) {
			cl.Missing = append(cl.Missing, node)
		}
	}

	// Whole holds each server's complete list. A server that other lacks contributes no rows.
	for server, listing := range cl.Whole {
		for _, conn := range cmp.Or(other.Whole[server], &Listing{}).Rows {
			i, isListed := slices.BinarySearchFunc(listing.Rows, conn.CID, func(row Connection, cid uint64) int { return cmp.Compare(row.CID, cid) })
			if conn.IsLeaf && !isListed {
				listing.Rows = slices.Insert(listing.Rows, i, conn)
			}
		}
	}
}
