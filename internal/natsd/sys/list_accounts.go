package sys

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// ListInAccounts is like List, but requests only the connections to the given application accounts, and those of the
// user with the given nkey unless it is empty. The servers then needn't describe all of their connections. The result
// also has every suspended connection, because those wait outside their own account.
func ListInAccounts(
	ctx context.Context, nc *nats.Conn, nodes []string, accounts []bus.AppAccount, user string, now func() time.Time,
) ConnectionLists {
	filters := []listRequest{{Account: SuspendedAccount}}
	for _, account := range accounts {
		filters = append(filters, listRequest{Account: account.NATSAccount()})
	}
	if user != "" {
		filters = append(filters, listRequest{User: user})
	}

	parts := make([]ConnectionLists, len(filters))
	var wg sync.WaitGroup
	for i, filter := range filters {
		wg.Go(func() { parts[i] = listConnections(ctx, nc, nodes, filter, now, func() {}) })
	}
	wg.Wait()
	return union(parts)
}

// union returns the connections that are in any of parts, of which there must be at least one. A server's list is whole
// only if it is whole in all of them.
func union(parts []ConnectionLists) ConnectionLists {
	all := parts[0]
	for _, part := range parts[1:] {
		all.Missing = append(all.Missing, part.Missing...)
		for server, listing := range all.Whole {
			if other := part.Whole[server]; other != nil {
				listing.Rows = append(listing.Rows, other.Rows...)
			} else {
				all.Missing = append(all.Missing, listing.Node) // it may have restarted between the requests
			}
		}
	}

	slices.Sort(all.Missing)
	all.Missing = slices.Compact(all.Missing)
	maps.DeleteFunc(all.Whole, func(_ string, l *Listing) bool { return slices.Contains(all.Missing, l.Node) })
	for _, listing := range all.Whole {
		slices.SortFunc(listing.Rows, func(a, b Connection) int { return cmp.Compare(a.CID, b.CID) })
		listing.Rows = slices.CompactFunc(listing.Rows, func(a, b Connection) bool { return a.CID == b.CID })
	}
	return all
}
