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

// linkRetryInterval is the time between two kicks of a link that its server has not registered yet.
const linkRetryInterval = 10 * time.Millisecond

// LeafLink identifies the connection of a leaf node.
//
// A server admits a leaf node to its account, and sends the connect event, before it registers the link (nats-server leafnode.go,
// processLeafNodeConnect). Meanwhile it answers a kick with "no such client", and leaves the link out of its list. Only the list of
// the account has it all along.
type LeafLink struct {
	Server  string // its ID
	Node    string
	Account string // as nats-server calls it
	CID     uint64
}

// IsGone reports whether the server confirms, before ctx ends, that the link no longer exists.
func (l LeafLink) IsGone(ctx context.Context, nc *nats.Conn) bool {
	filter := listRequest{ServerName: l.Node, Account: l.Account, CID: l.CID}
	listing := list(ctx, nc, []string{l.Node}, filter, time.Now, func() {}).Whole[l.Server]
	return listing != nil && len(listing.Rows) == 0
}

// Kick is like the function [Kick], but reports Gone only if that is certain.
func (l LeafLink) Kick(ctx context.Context, nc *nats.Conn) Outcome {
	for {
		if out := Kick(ctx, nc, l.Server, l.CID); out != Gone || l.IsGone(ctx, nc) {
			return out
		}
		select {
		case <-ctx.Done():
			return Silent
		case <-time.After(linkRetryInterval):
		}
	}
}

// ListWithLinks is like [List], but also has each [LeafLink] to one of the accounts that is not registered yet.
func ListWithLinks(
	ctx context.Context, nc *nats.Conn, nodes []string, user string, accounts []bus.AppAccount, now func() time.Time,
) ConnectionLists {
	byAccount := make([]ConnectionLists, len(accounts))
	var asking sync.WaitGroup
	for i, account := range accounts {
		asking.Go(func() {
			byAccount[i] = list(ctx, nc, nodes, listRequest{User: user, Account: account.NATSAccount()}, now, func() {})
		})
	}
	all := List(ctx, nc, nodes, user, now)
	asking.Wait()
	for _, lists := range byAccount {
		all.addLinks(lists)
	}
	return all
}

// addLinks adds the links in other. A node that is missing there becomes missing here, and keeps the rows that are known.
func (cl *ConnectionLists) addLinks(other ConnectionLists) {
	for _, node := range other.Missing {
		if !slices.Contains(cl.Missing, node) {
			cl.Missing = append(cl.Missing, node)
		}
	}
	for server, l := range cl.Whole {
		for _, c := range cmp.Or(other.Whole[server], &Listing{}).Rows {
			i, isListed := slices.BinarySearchFunc(l.Rows, c.CID, func(row Connection, cid uint64) int { return cmp.Compare(row.CID, cid) })
			if c.IsLeaf && !isListed {
				l.Rows = slices.Insert(l.Rows, i, c)
			}
		}
	}
}
