package sys

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// listSubject is the subject for requesting the connection lists of all servers. accounts.conf maps it to
	// $SYS.REQ.SERVER.PING.CONNZ.
	listSubject = "sys.connz"
	// UserAccount is the NATS account to which users connect.
	UserAccount = "BUS"
	// SuspendedAccount is the account in which the clients of suspended users wait until they are resumed. Nobody can
	// publish there.
	SuspendedAccount = "WAIT"
	// AppEventsSubject has the connect and disconnect events of the application accounts, as sys.app.<name>.<event> in
	// account CTRL.
	AppEventsSubject = "sys.app.*.*"
)

// listRequest holds the fields of nats-server's ConnzEventOptions that we need.
type listRequest struct {
	Auth       bool   `json:"auth"`
	User       string `json:"user,omitempty"`
	Account    string `json:"acc,omitempty"`
	Subject    string `json:"filter_subject,omitempty"` // needs Account
	CID        uint64 `json:"cid,omitempty"`
	Limit      int    `json:"limit"`
	Offset     int    `json:"offset"`
	ServerName string `json:"server_name,omitempty"`
	Exact      bool   `json:"exact_match,omitempty"`
}

// encode returns r as a connection list (CONNZ) request in account CTRL.
func (r listRequest) encode() Request {
	r.Auth = true
	body, _ := json.Marshal(r) // it has only strings, numbers and booleans
	return Request{listSubject, string(body)}
}

// page returns the request for one page of the connections that r selects. It asks every server if node is empty.
func (r listRequest) page(node string, offset int) Request {
	r.ServerName, r.Exact = node, node != ""
	r.Offset, r.Limit = offset, pageLimit
	return r.encode()
}

// ConnectionLists holds the connection list of each server, as collected by one call to List.
type ConnectionLists struct {
	Began   time.Time           // time before the first server was queried
	Whole   map[string]*Listing // by server id: lists of which every page has arrived
	Missing []string            // names of the nodes whose full list has not arrived
}

// List requests from every server the connections of the user with the given nkey, or of all users if user is empty. It waits
// for the servers named in nodes until ctx is done. A node that does not respond is listed in Missing, and must not be assumed
// to have no connections. The result also includes any other servers that respond.
func List(ctx context.Context, nc *nats.Conn, nodes []string, user string, now func() time.Time) ConnectionLists {
	return listConnections(ctx, nc, nodes, listRequest{User: user}, now, func() {})
}

// ListNode is like List for all users, but asks only the server of one node. It also gives up if one page takes pageTimeout.
func ListNode(ctx context.Context, nc *nats.Conn, node string, pageTimeout time.Duration) ConnectionLists {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(pageTimeout, cancel)
	defer timeout.Stop()
	return listConnections(ctx, nc, []string{node}, listRequest{ServerName: node}, time.Now, func() { timeout.Reset(pageTimeout) })
}

// ListSubscribers is like List, but requests the connections to a NATS account that have a subscription overlapping subject.
func ListSubscribers(ctx context.Context, nc *nats.Conn, nodes []string, account, subject string) ConnectionLists {
	return listConnections(ctx, nc, nodes, listRequest{Account: account, Subject: subject}, time.Now, func() {})
}

// listConnections collects, page by page, the user connections that filter selects from each server. Without a
// ServerName it asks every server. It waits for nodes until ctx is canceled, and reports those without a complete list
// in Missing. onPage is called for each page that arrives.
func listConnections(ctx context.Context, nc *nats.Conn, nodes []string, filter listRequest, now func() time.Time, onPage func()) ConnectionLists {
	result := ConnectionLists{Began: now(), Whole: map[string]*Listing{}}
	partial := map[string]*Listing{} // by server ID: lists that still lack pages
	waiting := slices.Clone(nodes)
	slices.Sort(waiting)

	replies, err := Ask(nc, filter.page(filter.ServerName, 0))
	if err != nil {
		result.Missing = waiting
		return result
	}
	defer replies.Close()

	for len(waiting) > 0 || len(partial) > 0 {
		data, err := replies.Next(ctx)
		if err != nil || len(data) == 0 { // the time is up, or there are no responders
			break
		}
		page, ok := parsePage(data)
		if !ok || page.errText != "" {
			continue
		}
		onPage()

		listing := partial[page.server]
		if listing == nil {
			listing = &Listing{Server: page.server, Node: page.node, Time: page.time}
			partial[page.server] = listing
		}
		offset := listing.addPage(page)
		if !listing.done {
			if replies.followUp(filter.page(listing.Node, offset)) != nil {
				break
			}
			continue
		}

		// This server's list is complete.
		listing.Rows = slices.DeleteFunc(listing.Rows, func(c Connection) bool { return !c.isOfUser() })
		delete(partial, page.server)
		result.Whole[page.server] = listing
		waiting = slices.DeleteFunc(waiting, func(n string) bool { return n == listing.Node })
	}

	// A server that sent only some of its pages counts as missing too.
	for _, listing := range partial {
		if !slices.Contains(waiting, listing.Node) {
			waiting = append(waiting, listing.Node)
		}
	}
	result.Missing = waiting
	return result
}

// pingInterval is how often AnyResponds repeats its request. A request to a partitioned server is lost, and the server
// may return in the meantime.
const pingInterval = 500 * time.Millisecond

// AnyResponds reports whether the server of any of the nodes responds to a cheap monitoring request before ctx is
// canceled.
func AnyResponds(ctx context.Context, nc *nats.Conn, nodes []string) bool {
	replies, err := Ask(nc)
	if err != nil {
		return false
	}
	defer replies.Close()

	for {
		// Ask for a single connection by ID. With a limit instead, the server would describe and sort all its
		// connections.
		for _, n := range nodes {
			if replies.followUp(listRequest{CID: 1, ServerName: n, Exact: true}.encode()) != nil {
				return false
			}
		}

		waitCtx, cancel := context.WithTimeout(ctx, pingInterval)
		data, err := replies.Next(waitCtx)
		cancel()
		if isRepeatDue := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil; !isRepeatDue {
			return len(data) > 0
		}
	}
}

// connzPage is one answer to a CONNZ request.
type connzPage struct {
	server, node string
	time         time.Time
	offset       int
	rows         []Connection // ascending by cid
	errText      string
}

// parsePage parses one server's response to a connection list (CONNZ) request. ok is false if it is malformed or
// doesn't identify the server.
func parsePage(data []byte) (page connzPage, ok bool) {
	ok = ForEachMember(data, func(key, value []byte) {
		switch string(key) {
		case "server":
			ForEachMember(value, page.setServerField)
		case "data":
			ForEachMember(value, page.setDataField)
		case "error":
			page.errText = string(value)
		}
	})
	return page, ok && page.server != ""
}

// setServerField stores one member of the response's description of its server. value is raw JSON.
func (p *connzPage) setServerField(key, value []byte) {
	switch string(key) {
	case "id":
		p.server = string(DecodeString(value))
	case "name":
		p.node = string(DecodeString(value))
	case "time":
		_ = p.time.UnmarshalJSON(value) // on error the time stays zero, so it can't confirm any clock
	}
}

// setDataField stores one member of the connection list itself. value is raw JSON.
func (p *connzPage) setDataField(key, value []byte) {
	switch string(key) {
	case "offset":
		p.offset, _ = strconv.Atoi(string(value))
	case "connections":
		forEachElement(value, func(row []byte) {
			conn := Connection{rawJSON: row}
			ForEachMember(row, conn.setField)
			p.rows = append(p.rows, conn)
		})
	}
}

// Listing is one server's list of connections, assembled from pages sorted by connection ID. The list changes while it is
// read, so each page is requested to overlap the previous one. If a page begins at or before the last connection of the
// previous page, no connection was skipped.
type Listing struct {
	Server, Node string    // id and name
	Time         time.Time // when the server sent the first page, by its clock
	Rows         []Connection
	done         bool
	overlap      int
}

const (
	pageLimit   = 1024
	pageOverlap = 32
)

// addPage merges a page of connections into the listing, and returns the offset of the next page to request. After the
// last page it sets l.done. Consecutive pages must overlap, because connections that close shift the later ones to
// lower offsets.
func (l *Listing) addPage(page connzPage) (next int) {
	switch {
	case page.offset == 0:
		l.Rows = page.rows
		l.overlap = pageOverlap
	case len(l.Rows) == 0:
		return 0 // nothing to overlap with, so start from the beginning
	default:
		lastCID := l.Rows[len(l.Rows)-1].CID

		// Rows are sorted by connection ID. Without an overlap, connections may have been skipped. Step back further
		// each time.
		if len(page.rows) == 0 || page.rows[0].CID > lastCID {
			l.overlap *= 2
			next = max(0, page.offset-l.overlap)
			if next == 0 { // start over
				l.Rows = nil
			}
			return next
		}

		l.overlap = pageOverlap
		for _, r := range page.rows {
			if r.CID > lastCID {
				l.Rows = append(l.Rows, r)
			}
		}
	}

	l.done = len(page.rows) < pageLimit
	if l.done {
		return 0
	}
	return page.offset + len(page.rows) - pageOverlap
}
