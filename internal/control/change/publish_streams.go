package change

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/internal/control/lease"
)

// recorderQueryTimeout is how long a connection listing waits for the recorders, the services that store room messages. They
// respond from memory.
const recorderQueryTimeout = time.Second

// recorderNodes returns the nodes of the membership services in holders. They accept publish streams (direct
// client connections).
func recorderNodes(holders []lease.Holder) (nodes []string) {
	for _, h := range holders {
		if h.Service == "membership" && !slices.Contains(nodes, h.Node) {
			nodes = append(nodes, h.Node)
		}
	}
	return nodes
}

// queryPublishStreams lists or closes, as q specifies, users' direct publishing connections to the membership services.
// missing names the nodes that did not respond.
func (s *serverClient) queryPublishStreams(ctx context.Context, q line.Query) (open []bus.ConnectionInfo, missing []string) {
	if s.leaseHolders == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, recorderQueryTimeout)
	defer cancel()
	return line.QueryRecorders(ctx, s.conn, recorderNodes(s.leaseHolders()), q)
}

// addPublishStreams adds publish streams, which are clients' direct connections to the nodes, to a list of connections.
// It adds those in streams for which include returns true, and include may modify them. It also adds the nodes in
// missing, which didn't respond, to list.Missing. Both lists end up sorted.
func addPublishStreams(
	list *bus.ConnectionList, streams []bus.ConnectionInfo, missing []string, include func(*bus.ConnectionInfo) bool,
) {
	for _, c := range streams {
		if include(&c) {
			list.Connections = append(list.Connections, c)
		}
	}
	for _, node := range missing {
		if !slices.Contains(list.Missing, node) {
			list.Missing = append(list.Missing, node)
		}
	}

	slices.Sort(list.Missing)
	slices.SortFunc(list.Connections, func(a, b bus.ConnectionInfo) int {
		return cmp.Or(cmp.Compare(a.Server, b.Server), cmp.Compare(a.CID, b.CID))
	})
}
