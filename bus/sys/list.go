package sys

import (
	"context"
	"encoding/json"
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
	// SuspendedAccount is the account in which the clients of suspended users wait until a
	// resume. Nobody can publish there.
	SuspendedAccount = "WAIT"
	// AppEventsSubject has the connect and disconnect events of the application accounts, as sys.app.<name>.<event> in account
	// CTRL. Only the configurations from storage level 9 on let the services subscribe to it.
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

// responseBufferSize is the capacity of the channels that receive server responses. Using SubscribeSync instead would allocate
// 512 KiB on every change of access.
const responseBufferSize = 256

func sendListRequest(nc *nats.Conn, inbox string, r listRequest) error {
	r.Auth = true
	body, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return nc.PublishRequest(listSubject, inbox, body)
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
	return list(ctx, nc, nodes, listRequest{User: user}, now, func() {})
}

// ListNode is like List for all users, but asks only the server of one node. It also gives up if one page takes pageTimeout.
func ListNode(ctx context.Context, nc *nats.Conn, node string, pageTimeout time.Duration) ConnectionLists {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(pageTimeout, cancel)
	defer timeout.Stop()
	return list(ctx, nc, []string{node}, listRequest{ServerName: node}, time.Now, func() { timeout.Reset(pageTimeout) })
}

// ListSubscribers is like List, but requests the connections to a NATS account that have a subscription overlapping subject.
func ListSubscribers(ctx context.Context, nc *nats.Conn, nodes []string, account, subject string) ConnectionLists {
	return list(ctx, nc, nodes, listRequest{Account: account, Subject: subject}, time.Now, func() {})
}

// list asks for the connections that filter selects. Without a ServerName it asks every server.
func list(ctx context.Context, nc *nats.Conn, nodes []string, filter listRequest, now func() time.Time, onPage func()) ConnectionLists {
	out := ConnectionLists{Began: now(), Whole: map[string]*Listing{}}
	open := map[string]*Listing{}
	waiting := slices.Clone(nodes)
	slices.Sort(waiting)
	inbox := nc.NewInbox()
	sub, err := nc.ChanSubscribe(inbox, make(chan *nats.Msg, responseBufferSize))
	if err != nil {
		out.Missing = waiting
		return out
	}
	defer func() { _ = sub.Unsubscribe() }()
	next := func(node string, offset int) error {
		return sendListRequest(nc, inbox, listRequest{
			User: filter.User, Account: filter.Account, Subject: filter.Subject, CID: filter.CID,
			Limit: pageLimit, Offset: offset, ServerName: node, Exact: node != "",
		})
	}
	if next(filter.ServerName, 0) != nil {
		out.Missing = waiting
		return out
	}
	for len(waiting) > 0 || len(open) > 0 {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil || len(m.Data) == 0 { // the time is over, or no server is there
			break
		}
		p, ok := parsePage(m.Data)
		if !ok || p.errText != "" {
			continue
		}
		onPage()
		l := open[p.server]
		if l == nil {
			l = &Listing{Server: p.server, Node: p.node, Time: p.time}
			open[p.server] = l
		}
		offset := l.addPage(p)
		if !l.done {
			if next(l.Node, offset) != nil {
				break
			}
			continue
		}
		l.Rows = slices.DeleteFunc(l.Rows, func(c Connection) bool { return !c.isOfUser() })
		delete(open, p.server)
		out.Whole[p.server] = l
		waiting = slices.DeleteFunc(waiting, func(n string) bool { return n == l.Node })
	}
	for _, l := range open {
		if !slices.Contains(waiting, l.Node) {
			waiting = append(waiting, l.Node)
		}
	}
	out.Missing = waiting
	return out
}

// pingInterval is how often AnyResponds asks. A request to a server that is cut off is lost, and the server may return meanwhile.
const pingInterval = 500 * time.Millisecond

// AnyResponds reports whether any of the nodes responds before ctx ends.
func AnyResponds(ctx context.Context, nc *nats.Conn, nodes []string) bool {
	inbox := nc.NewInbox()
	responses := make(chan *nats.Msg, responseBufferSize)
	sub, err := nc.ChanSubscribe(inbox, responses)
	if err != nil {
		return false
	}
	defer func() { _ = sub.Unsubscribe() }()
	for {
		for _, n := range nodes { // with a limit in place of a cid, the server would describe and sort all its connections
			if sendListRequest(nc, inbox, listRequest{CID: 1, ServerName: n, Exact: true}) != nil {
				return false
			}
		}
		select {
		case m := <-responses:
			return len(m.Data) > 0
		case <-ctx.Done():
			return false
		case <-time.After(pingInterval):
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

func parsePage(data []byte) (p connzPage, ok bool) {
	ok = ForEachMember(data, func(key, value []byte) {
		switch string(key) {
		case "server":
			ForEachMember(value, func(key, value []byte) {
				switch string(key) {
				case "id":
					p.server = string(DecodeString(value))
				case "name":
					p.node = string(DecodeString(value))
				case "time":
					_ = p.time.UnmarshalJSON(value) // the zero time agrees with no clock
				}
			})
		case "data":
			ForEachMember(value, func(key, value []byte) {
				switch string(key) {
				case "offset":
					p.offset, _ = strconv.Atoi(string(value))
				case "connections":
					forEachElement(value, func(value []byte) {
						s := Connection{rawJSON: value}
						ForEachMember(value, func(key, value []byte) { s.setField(key, value) })
						p.rows = append(p.rows, s)
					})
				}
			})
		case "error":
			p.errText = string(value)
		}
	})
	return p, ok && p.server != ""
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

// addPage merges p into the listing, and returns the offset of the next page to request. After the last page it sets l.done.
func (l *Listing) addPage(p connzPage) (next int) {
	switch {
	case p.offset == 0:
		l.Rows = p.rows
		l.overlap = pageOverlap
	case len(l.Rows) == 0:
		return 0
	default:
		last := l.Rows[len(l.Rows)-1].CID
		if len(p.rows) == 0 || p.rows[0].CID > last {
			l.overlap *= 2
			next = max(0, p.offset-l.overlap)
			if next == 0 { // start over
				l.Rows = nil
			}
			return next
		}
		l.overlap = pageOverlap
		for _, r := range p.rows {
			if r.CID > last {
				l.Rows = append(l.Rows, r)
			}
		}
	}
	l.done = len(p.rows) < pageLimit
	if l.done {
		return 0
	}
	return p.offset + len(p.rows) - pageOverlap
}
