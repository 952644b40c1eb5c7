package change

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/line"
	"unibus.internal/bus/sys"
)

const (
	// sweepTimeout is how long a change waits for the servers to list their connections, and then for each one that they are to
	// close. A dead server delays a change by this much.
	sweepTimeout = 2 * time.Second
	// busySweepTimeout replaces it if every server has just shown that it runs. The clients that a change has disconnected all
	// come again at once, and can keep a server busy for seconds.
	busySweepTimeout = lease.MaxLease
	// maxConcurrentKicks is the largest number of simultaneous requests to close a connection.
	maxConcurrentKicks = 64
	// nodeCacheTTL is how long the list of nodes is cached. A node added since then is still found if it has authorized a
	// connection, because its auth service has a lease.
	nodeCacheTTL = lease.MaxLease
)

// serverClient asks the nats-servers for the connections of users, and closes them.
type serverClient struct {
	fetchNodes func(context.Context) ([]string, error) // asks for the names of all nodes
	// holders returns the services that have a lease. If it is nil, publish streams are not queried.
	holders func() []lease.Holder
	conn    *nats.Conn
	log     *slog.Logger
	now     func() time.Time

	mu             sync.Mutex
	nodes          []string // cached names of the nodes that must respond
	nodesFetchedAt time.Time
}

// nodeNames returns the names of all nodes whose servers must respond to a query. If fresh is true, it bypasses the cache.
func (s *serverClient) nodeNames(ctx context.Context, fresh bool) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !fresh && s.nodes != nil && s.now().Sub(s.nodesFetchedAt) < nodeCacheTTL {
		return s.nodes, nil
	}
	nodes, err := s.fetchNodes(ctx)
	if err != nil {
		return nil, err
	}
	s.nodes = nodes
	s.nodesFetchedAt = s.now()
	return nodes, nil
}

// withHolders returns nodes plus any other node on which a service currently has a lease.
func (s *serverClient) withHolders(nodes []string) []string {
	if s.holders == nil {
		return nodes
	}
	for _, h := range s.holders() {
		if h.OnNode() && !slices.Contains(nodes, h.Node) {
			nodes = append(slices.Clip(nodes), h.Node)
		}
	}
	return nodes
}

// sweepTimeoutAfter returns how long to wait for the servers after a change with these acknowledgements. An auth service
// acknowledges through the server of its own node, so that server was running a moment ago.
func sweepTimeoutAfter(proven lease.Proven, nodes []string) time.Duration {
	hasNotAcked := func(node string) bool {
		return !slices.ContainsFunc(proven.Acked, func(h lease.Holder) bool { return h.Service == "authcallout" && h.Node == node })
	}
	if len(proven.Released) > 0 || slices.ContainsFunc(nodes, hasNotAcked) {
		return sweepTimeout
	}
	return busySweepTimeout
}

// listConnections asks the servers for the connections of a user, or of all users if user is
// zero. If node is not empty, it asks only that node. In leafAccounts it also finds the links that are just being set up.
func (s *serverClient) listConnections(
	ctx context.Context, user bus.UserKey, node string, timeout time.Duration, leafAccounts ...bus.AppAccount,
) (sys.ConnectionLists, error) {
	nodes, err := s.nodeNames(ctx, false)
	if err != nil {
		return sys.ConnectionLists{}, err
	}
	nodes = s.withHolders(nodes)
	if slices.Contains(nodes, node) { // else the answers show whether such a server exists
		nodes = []string{node}
	}
	name := ""
	if user != (bus.UserKey{}) {
		name = user.NKey()
	}
	listCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lists := sys.ListWithLinks(listCtx, s.conn, nodes, name, leafAccounts, s.now)
	if len(lists.Missing) > 0 { // somebody may have removed a node meanwhile
		if current, err := s.nodeNames(ctx, true); err == nil {
			lists.Missing = slices.DeleteFunc(lists.Missing, func(n string) bool { return !slices.Contains(current, n) })
		}
	}
	if node == "" {
		return lists, nil
	}
	maps.DeleteFunc(lists.Whole, func(_ string, l *sys.Listing) bool { return l.Node != node })
	if len(lists.Whole) == 0 && !slices.Contains(lists.Missing, node) {
		// An empty list for a misspelt name would look like a proof that there are no
		// connections.
		return sys.ConnectionLists{}, bus.E(bus.NotFound, "no server %s", node).WithHint("unibusctl cluster status")
	}
	lists.Missing = slices.DeleteFunc(lists.Missing, func(n string) bool { return n != node })
	return lists, nil
}

// Connections lists the open connections of users, sorted by node and connection ID. A server uses each ID once, so the order
// is stable. A server that does not respond within two seconds is listed in the result's Missing field, and its connections
// are unknown. If the query names a node, only that server is queried. The list omits the services' own connections in account
// BUS.
func (s *Store) Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	state := s.core.State()
	var user bus.UserKey
	if q.User != "" {
		var err error
		if user, err = state.KeyOf(q.User); err != nil {
			return bus.ConnectionList{}, err
		}
	}
	inRoom := func(bus.UserKey) bool { return true }
	if q.Room != "" {
		if _, _, ok := state.Room(q.Room); !ok {
			return bus.ConnectionList{}, RoomNotFoundError(q.Room)
		}
		inRoom = func(k bus.UserKey) bool {
			m, _, ok := state.Membership(q.Room, k)
			return ok && m.Status == bus.Present
		}
	}
	lists, err := s.core.servers.listConnections(ctx, user, q.Server, sweepTimeout)
	if err == nil && q.Subject != "" {
		lists, err = s.core.servers.keepSubscribers(ctx, lists, q)
	}
	if err != nil {
		return bus.ConnectionList{}, err
	}
	out := bus.ConnectionList{Connections: []bus.ConnectionInfo{}, Missing: lists.Missing}
	if out.Missing == nil {
		out.Missing = []string{}
	}
	out.Servers = fmt.Sprintf("%d/%d", len(lists.Whole), len(lists.Whole)+len(lists.Missing))
	for _, l := range lists.Whole {
		for _, c := range l.Rows {
			k, err := bus.ParseUserKey(string(c.User))
			if err != nil || (q.User != "" && k != user) || !inRoom(k) {
				continue
			}
			u, _, known := state.User(k)
			if !known && q.User == "" {
				continue // a service, or an unknown user, whose connections the auth services close
			}
			login := access.ReadSession(c.Tags, c.Start, c.IsSuspended()).Login
			if q.Account != "" && login.Account != q.Account {
				continue
			}
			t := c.Traffic()
			workload, _ := u.WorkloadLogin(login.Workload.ID)
			out.Connections = append(out.Connections, bus.ConnectionInfo{
				Server: l.Node, CID: c.CID, SignPub: k, NKey: k.NKey(), Handle: u.Handle, Machine: u.Machine, Suspended: c.IsSuspended(),
				Address: net.JoinHostPort(string(c.Host),
					strconv.Itoa(t.Port)), Since: c.Start.UTC(), LastActivity: t.LastActivity.UTC(),
				Name: truncateClientText(string(c.Name)), Lang: truncateClientText(t.Lang),
				Version: truncateClientText(t.Version), Subscriptions: t.Subs,
				InMsgs: t.InMsgs, OutMsgs: t.OutMsgs, InBytes: t.InBytes, OutBytes: t.OutBytes, PendingBytes: t.Pending,
				Account: login.Account, Token: login.Token, Leaf: c.IsLeaf, Workload: workload.Name, Instance: login.Workload.Instance,
			})
		}
	}
	streamQuery := line.Query{Node: q.Server}
	if q.User != "" {
		streamQuery.User = &user
	}
	open, missing := s.core.servers.queryPublishStreams(ctx, streamQuery)
	addPublishStreams(&out, open, missing, func(c *bus.ConnectionInfo) bool {
		u, _, _ := state.User(c.SignPub)
		c.Handle = u.Handle
		c.Machine = u.Machine
		return q.Account == "" && inRoom(c.SignPub) // a publish stream leads only to rooms
	})
	return out, nil
}

// truncateClientText limits a client-supplied string to 64 bytes of valid UTF-8.
func truncateClientText(s string) string { return strings.ToValidUTF8(s[:min(len(s), 64)], "") }

// ConnectionCursor returns the pagination cursor, "<node>/<connection ID>", from which a list of connections resumes after c.
func ConnectionCursor(c bus.ConnectionInfo) string { return fmt.Sprintf("%s/%d", c.Server, c.CID) }

// ParseConnectionCursor parses a cursor from ConnectionCursor. The returned function reports whether a connection sorts after
// it.
func ParseConnectionCursor(s string) (after func(bus.ConnectionInfo) bool, err error) {
	node, number, ok := strings.Cut(s, "/")
	cid, err := strconv.ParseUint(number, 10, 64)
	if !ok || err != nil {
		return nil, bus.E(bus.Invalid, "invalid connection cursor %q", s)
	}
	return func(c bus.ConnectionInfo) bool {
		return cmp.Or(cmp.Compare(c.Server, node), cmp.Compare(c.CID, cid)) > 0
	}, nil
}

// Kick closes a user's connections. A non-empty node restricts it to that node, and a non-zero cid to the connection with that
// ID. The user may reconnect at once. Kick does not wait for confirmation by the services, because the user's access does not
// change.
func (s *Store) Kick(ctx context.Context, user bus.UserKey, node string, cid uint64) (Result, error) {
	state := s.core.State()
	if err := s.caller.Allowed(s.core.view); err != nil {
		return Result{}, err
	}
	u, revision, ok := state.User(user)
	if !ok {
		return Result{}, state.UserNotFoundError(user)
	}
	lists, err := s.core.servers.listConnections(ctx, user, node, sweepTimeout)
	if err != nil {
		return Result{}, err
	}
	res := Result{Revision: revision, Swept: &DisconnectResult{}}
	s.core.servers.closeConnections(ctx, &res, lists, sweepTimeout, func(c sys.Connection) bool {
		return string(c.User) == user.NKey() && (cid == 0 || c.CID == cid)
	})
	closed, missing := s.core.servers.queryPublishStreams(ctx, line.Query{User: &user, Node: node, CID: cid, Close: true})
	res.Closed += len(closed)
	for _, n := range missing {
		if !slices.Contains(res.Swept.Missing, n) {
			res.Swept.Missing = append(res.Swept.Missing, n)
		}
	}
	res.What = fmt.Sprintf("closed %d of %s", res.Closed, u.Handle)
	res.Elapsed = s.core.now().Sub(state.Now)
	return res, nil
}

// closeConnections closes the connections for which mustClose returns true. It adds their number to res, along with the
// servers that did not confirm. It gives up when none has confirmed anything for timeout.
func (s *serverClient) closeConnections(
	ctx context.Context, res *Result, lists sys.ConnectionLists, timeout time.Duration, mustClose func(sys.Connection) bool,
) {
	kickCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(timeout, cancel)
	defer silence.Stop()
	var wg sync.WaitGroup
	var mu sync.Mutex
	semaphore := make(chan struct{}, maxConcurrentKicks)
	result := res.Swept
	result.Missing = append(result.Missing, lists.Missing...)
	for _, l := range lists.Whole {
		result.Answered = append(result.Answered, l.Node)
		for _, c := range l.Rows {
			if !mustClose(c) {
				continue
			}
			semaphore <- struct{}{}
			wg.Go(func() {
				defer func() { <-semaphore }()
				out := s.kick(kickCtx, l, c)
				s.log.Info("connection closed", "key", string(c.User), "server", l.Node, "client", c.CID, "result", out)
				mu.Lock()
				defer mu.Unlock()
				if out.IsConfirmed() {
					silence.Reset(timeout)
				}
				switch {
				case out == sys.Closed:
					res.Closed++
				case !out.IsConfirmed() && !slices.Contains(result.Missing, l.Node):
					result.Missing = append(result.Missing, l.Node)
				}
			})
		}
	}
	wg.Wait()
	result.Answered = slices.DeleteFunc(result.Answered, func(n string) bool { return slices.Contains(result.Missing, n) })
	slices.Sort(result.Answered)
	slices.Sort(result.Missing)
}

func (s *serverClient) kick(ctx context.Context, l *sys.Listing, c sys.Connection) sys.Outcome {
	if c.IsLeaf {
		return sys.LeafLink{Server: l.Server, Node: l.Node, Account: string(c.Account), CID: c.CID}.Kick(ctx, s.conn)
	}
	return sys.Kick(ctx, s.conn, l.Server, c.CID)
}
