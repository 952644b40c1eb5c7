package line

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
)

// These are the subject prefixes for queries about publish streams and for the responses. Publish streams bypass
// nats-server, so code that lists or closes connections must also query the recorders, the services at which the
// streams end. The subjects have the form unibus.ask.<recipient>.<requester>, so every identity that may request a
// barrier (a write that confirms a service's state is current) may use them too.
const (
	queryPrefix    = "unibus.ask.lines."
	responsePrefix = "unibus.ask.told."
)

// Query selects the publish streams (direct connections from users to nodes) that QueryRecorders lists or closes.
type Query struct {
	User  *bus.UserKey `json:"user,omitempty"` // nil: all users
	Node  string       `json:"node,omitempty"` // empty: all nodes
	CID   uint64       `json:"cid,omitempty"`  // 0: all publish streams
	Close bool         `json:"close,omitempty"`
}

// queryResponse is one page of a node's response to a Query.
type queryResponse struct {
	Node string               `json:"node"`
	Open []bus.ConnectionInfo `json:"open"`
	More bool                 `json:"more"` // another part follows
}

// connsPerPage is the number of publish streams in one response page, which must fit into a message.
const connsPerPage = 1000

// QueryRecorders asks the given nodes for their open publish streams (direct connections from users to nodes) that
// match q. If q.Close is set, the nodes also close those streams. silent lists the nodes that had not responded in full
// when ctx was canceled.
func QueryRecorders(ctx context.Context, nc *nats.Conn, nodes []string, q Query) (open []bus.ConnectionInfo, silent []string) {
	// Every queried node counts as silent until the last page of its response arrives.
	silent = slices.Clone(nodes)
	if q.Node != "" {
		silent = slices.DeleteFunc(silent, func(n string) bool { return n != q.Node })
	}
	if len(silent) == 0 {
		return nil, nil
	}

	requestID := nuid.Next()
	sub, err := nc.SubscribeSync(responsePrefix + requestID)
	if err != nil {
		return nil, silent
	}
	defer func() { _ = sub.Unsubscribe() }()
	body, err := json.Marshal(q)
	if err != nil || nc.Publish(queryPrefix+requestID, body) != nil {
		return nil, silent
	}

	for len(silent) > 0 {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			break
		}
		var page queryResponse
		if json.Unmarshal(m.Data, &page) != nil {
			continue
		}

		open = append(open, page.Open...)
		if !page.More {
			silent = slices.DeleteFunc(silent, func(n string) bool { return n == page.Node })
		}
	}
	return open, silent
}

// ServeQueries subscribes to the queries sent by QueryRecorders and responds to them. list returns this node's publish
// streams (direct connections from users) that match the query.
func ServeQueries(nc *nats.Conn, node string, list func(Query) []bus.ConnectionInfo) (*nats.Subscription, error) {
	return nc.Subscribe(queryPrefix+"*", func(m *nats.Msg) {
		var q Query
		if json.Unmarshal(m.Data, &q) != nil || (q.Node != "" && q.Node != node) {
			return
		}

		// Respond in pages. Send one page even if it is empty, because the requester waits for it.
		open := list(q)
		for more := true; more; {
			page := queryResponse{Node: node, Open: open[:min(len(open), connsPerPage)]}
			open = open[len(page.Open):]
			more = len(open) > 0
			page.More = more
			if body, err := json.Marshal(page); err == nil {
				_ = nc.Publish(responsePrefix+m.Subject[len(queryPrefix):], body) // the requester times out if this is lost
			}
		}
	})
}
