package change

import (
	"context"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/sys"
)

// keepSubscribers reduces lists to the connections that are subscribed to q.Subject in q.Account, by asking the same servers
// again with that filter. A server that doesn't answer this time is reported as missing.
func (s *serverClient) keepSubscribers(ctx context.Context, lists sys.ConnectionLists, q bus.ConnectionQuery) (sys.ConnectionLists, error) {
	if q.Account == "" {
		return lists, bus.E(bus.Invalid, "to list the subscribers of a subject, specify its application account too")
	}
	if !wildcard.IsValid(q.Subject, func(token string) bool { return !strings.ContainsAny(token, " \t\r\n\x00") }) {
		return lists, bus.E(bus.Invalid, "%q is not a valid subject", q.Subject)
	}

	var nodes []string
	for _, listing := range lists.Whole { // the servers that answered completely the first time
		nodes = append(nodes, listing.Node)
	}

	ctx, cancel := context.WithTimeout(ctx, shortSweepTimeout)
	defer cancel()
	subscribers := sys.ListSubscribers(ctx, s.conn, nodes, q.Account.NATSAccount(), q.Subject)
	maps.DeleteFunc(subscribers.Whole, func(_ string, l *sys.Listing) bool { return !slices.Contains(nodes, l.Node) })

	// The server doesn't apply the filter ">", so drop the connections without subscriptions here.
	for _, listing := range subscribers.Whole {
		listing.Rows = slices.DeleteFunc(listing.Rows, func(c sys.Connection) bool { return c.Traffic().Subs == 0 })
	}

	subscribers.Missing = slices.Concat(lists.Missing, subscribers.Missing)
	slices.Sort(subscribers.Missing)
	return subscribers, nil
}
