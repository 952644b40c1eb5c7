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
	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

const (
	// shortSweepTimeout is how long a change waits for the servers to list their connections, and then for each
	// connection to be closed. A dead server delays a change by this much.
	shortSweepTimeout = 2 * time.Second
	// longSweepTimeout replaces shortSweepTimeout if every server has just shown that it is running. The clients that a
	// change has disconnected all reconnect at once, and can keep a server busy for seconds.
	longSweepTimeout = lease.MaxLease
	// maxConcurrentKicks is the largest number of simultaneous requests to close a connection.
	maxConcurrentKicks = 64
	// nodeCacheTTL is how long the list of nodes is cached. A node added since then is still found if it has authorized a
	// connection, because its auth service has a lease.
	nodeCacheTTL = lease.MaxLease
)

// serverClient asks the nats-servers for the connections of users, and closes them.
type serverClient struct {
	fetchNodes func(context.Context) ([]string, error) // asks for the names of all nodes
	// leaseHolders returns the services that have a lease. If it is nil, publish streams are not queried.
	leaseHolders func() []lease.Holder
	conn         *nats.Conn
	log          *slog.Logger
	now          func() time.Time

	mu             sync.Mutex
	nodes          []string // cached names of the nodes that must respond
	nodesFetchedAt time.Time
}

// nodeNames returns the names of all nodes whose servers must respond to a query. The list is cached for nodeCacheTTL.
func (s *serverClient) nodeNames(ctx context.Context) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.nodes != nil && s.now().Sub(s.nodesFetchedAt) < nodeCacheTTL {
		return s.nodes, nil
	}
	return s.refreshNodesLocked(ctx)
}

// freshNodeNames is like nodeNames, but doesn't use the cached list.
func (s *serverClient) freshNodeNames(ctx context.Context) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refreshNodesLocked(ctx)
}

// refreshNodesLocked fetches the names of the nodes and caches them. The caller must hold s.mu.
func (s *serverClient) refreshNodesLocked(ctx context.Context) ([]string, error) {
	nodes, err := s.fetchNodes(ctx)
	if err != nil {
		return nil, err
	}
	s.nodes = nodes
	s.nodesFetchedAt = s.now()
	return nodes, nil
}

// addLeaseHolderNodes returns nodes plus any other node on which a service currently has a lease.
func (s *serverClient) addLeaseHolderNodes(nodes []string) []string {
	if s.leaseHolders == nil {
		return nodes
	}
	for _, h := range s.leaseHolders() {
		if h.OnNode() && !slices.Contains(nodes, h.Node) {
			nodes = append(slices.Clip(nodes), h.Node)
		}
	}
	return nodes
}

// chooseSweepTimeout returns how long to wait for the nodes' servers to list and close connections (a "sweep") after an
// access change. acks says how each service responded to that change.
//
// If a server may be down, the timeout is short, so that the server doesn't hold up the change. If all are known to be
// running, a slow one can only be busy, and is worth waiting for.
func chooseSweepTimeout(acks lease.Proven, nodes []string) time.Duration {
	// A node's auth service talks through the node's own server. So if it has acknowledged the change, that server was
	// running a moment ago.
	mayBeDown := func(node string) bool {
		return !slices.ContainsFunc(acks.Acked, func(h lease.Holder) bool { return h.Service == "authcallout" && h.Node == node })
	}

	// Acked also includes the services that gave up their lease instead of acknowledging (Released), and those prove
	// nothing.
	if len(acks.Released) > 0 || slices.ContainsFunc(nodes, mayBeDown) {
		return shortSweepTimeout
	}
	return longSweepTimeout
}

// listConnections asks the servers for the connections of a user, or of all users if user is zero. If onlyNode isn't
// empty, the result covers only that node. The result's Whole field has the list from each server that answered in
// full, and Missing names those that didn't within timeout.
//
// A leaf node connection that is still being set up appears only in its account's own list. To include those, pass the
// accounts as leafAccounts.
func (s *serverClient) listConnections(
	ctx context.Context, user bus.UserKey, onlyNode string, timeout time.Duration, leafAccounts ...bus.AppAccount,
) (sys.ConnectionLists, error) {
	return s.collectLists(ctx, onlyNode, timeout, func(ctx context.Context, nodes []string) sys.ConnectionLists {
		return sys.ListWithLinks(ctx, s.conn, nodes, nkeyOrEmpty(user), leafAccounts, s.now) // "links" are the leaf node connections
	})
}

// listForQuery returns lists that include the connections in scope of user, or of all users if user is zero. It asks the
// servers for as few others as it can. See listConnections for onlyNode and the result.
func (s *serverClient) listForQuery(ctx context.Context, user bus.UserKey, onlyNode string, scope *ConnectionScope) (sys.ConnectionLists, error) {
	if scope == nil || user != (bus.UserKey{}) {
		return s.listConnections(ctx, user, onlyNode, shortSweepTimeout)
	}
	return s.collectLists(ctx, onlyNode, shortSweepTimeout, func(ctx context.Context, nodes []string) sys.ConnectionLists {
		return sys.ListInAccounts(ctx, s.conn, nodes, scope.Accounts, nkeyOrEmpty(scope.User), s.now)
	})
}

func nkeyOrEmpty(k bus.UserKey) string {
	if k == (bus.UserKey{}) {
		return ""
	}
	return k.NKey()
}

// collectLists calls list with the nodes that must answer, and reduces its result to onlyNode unless that is empty.
func (s *serverClient) collectLists(
	ctx context.Context, onlyNode string, timeout time.Duration, list func(ctx context.Context, nodes []string) sys.ConnectionLists,
) (sys.ConnectionLists, error) {
	nodesToAsk, err := s.nodeNames(ctx)
	if err != nil {
		return sys.ConnectionLists{}, err
	}
	nodesToAsk = s.addLeaseHolderNodes(nodesToAsk)

	// If onlyNode is a known node, ask just that one. Otherwise ask all, and let their responses show whether such a
	// server exists.
	if slices.Contains(nodesToAsk, onlyNode) {
		nodesToAsk = []string{onlyNode}
	}

	listCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lists := list(listCtx, nodesToAsk)

	// A node that didn't respond may have been removed from the cluster since the names were cached.
	if len(lists.Missing) > 0 {
		if current, err := s.freshNodeNames(ctx); err == nil {
			lists.Missing = slices.DeleteFunc(lists.Missing, func(n string) bool { return !slices.Contains(current, n) })
		}
	}

	if onlyNode == "" {
		return lists, nil
	}

	// Reduce the result to the requested node.
	maps.DeleteFunc(lists.Whole, func(_ string, l *sys.Listing) bool { return l.Node != onlyNode })
	if len(lists.Whole) == 0 && !slices.Contains(lists.Missing, onlyNode) {
		// An empty list for a misspelt name would look like proof that there are no connections.
		return sys.ConnectionLists{}, bus.E(bus.NotFound, "no server %s", onlyNode).WithHint("unibusctl cluster status")
	}
	lists.Missing = slices.DeleteFunc(lists.Missing, func(n string) bool { return n != onlyNode })
	return lists, nil
}

// Connections lists the open connections of users, sorted by node and connection ID. A server uses each ID once, so the order
// is stable. A server that does not respond within two seconds is listed in the result's Missing field, and its connections
// are unknown. If the query names a node, only that server is queried. The list omits the services' own connections in account
// BUS.
func (s *Store) Connections(ctx context.Context, query bus.ConnectionQuery) (bus.ConnectionList, error) {
	return s.ConnectionsCovering(ctx, query, nil)
}

// ConnectionScope selects the connections of one user, and all connections to some application accounts.
type ConnectionScope struct {
	User     bus.UserKey
	Accounts []bus.AppAccount
}

// ConnectionsCovering is like Connections, but may omit the connections outside scope, which saves time in a large cluster.
// The caller must still remove those that remain. A nil scope includes all connections.
func (s *Store) ConnectionsCovering(ctx context.Context, query bus.ConnectionQuery, scope *ConnectionScope) (bus.ConnectionList, error) {
	state := s.core.State()
	if query.Account != "" {
		scope = &ConnectionScope{Accounts: []bus.AppAccount{query.Account}}
	}

	// Resolve the query's user and room filters.
	var user bus.UserKey
	if query.User != "" {
		var err error
		if user, err = state.KeyOf(query.User); err != nil {
			return bus.ConnectionList{}, err
		}
	}

	inRoom := func(bus.UserKey) bool { return true }
	if query.Room != "" {
		if _, _, ok := state.Room(query.Room); !ok {
			return bus.ConnectionList{}, RoomNotFoundError(query.Room)
		}
		inRoom = func(k bus.UserKey) bool {
			m, _, ok := state.Membership(query.Room, k)
			return ok && m.Status == bus.Present
		}
	}

	// Ask the servers for their connections.
	lists, err := s.core.servers.listForQuery(ctx, user, query.Server, scope)
	if err == nil && query.Subject != "" {
		lists, err = s.core.servers.keepSubscribers(ctx, lists, query)
	}
	if err != nil {
		return bus.ConnectionList{}, err
	}

	result := bus.ConnectionList{Connections: []bus.ConnectionInfo{}, Missing: lists.Missing}
	if result.Missing == nil {
		result.Missing = []string{}
	}
	result.Servers = fmt.Sprintf("%d/%d", len(lists.Whole), len(lists.Whole)+len(lists.Missing)) // servers that answered, out of all; Whole holds the complete lists

	for _, listing := range lists.Whole {
		for _, conn := range listing.Rows {
			connUser, err := bus.ParseUserKey(string(conn.User))
			if err != nil || (query.User != "" && connUser != user) || !inRoom(connUser) {
				continue
			}
			record, _, known := state.User(connUser)
			if !known && query.User == "" {
				continue // a service, or an unknown user, whose connections the auth services close
			}
			login := access.ReadSession(conn.Tags, conn.Start, conn.IsSuspended()).Login // the connection's tags say how the user logged in
			if query.Account != "" && login.Account != query.Account {
				continue
			}

			traffic := conn.Traffic()
			workload, _ := record.WorkloadLogin(login.Workload.ID)
			result.Connections = append(result.Connections, bus.ConnectionInfo{
				Server: listing.Node, CID: conn.CID, SignPub: connUser, NKey: connUser.NKey(), Handle: record.Handle, Machine: record.Machine, Suspended: conn.IsSuspended(),
				Address: net.JoinHostPort(string(conn.Host),
					strconv.Itoa(traffic.Port)), Since: conn.Start.UTC(), LastActivity: traffic.LastActivity.UTC(),
				Name: truncateClientText(string(conn.Name)), Lang: truncateClientText(traffic.Lang),
				Version: truncateClientText(traffic.Version), Subscriptions: traffic.Subs,
				InMsgs: traffic.InMsgs, OutMsgs: traffic.OutMsgs, InBytes: traffic.InBytes, OutBytes: traffic.OutBytes, PendingBytes: traffic.Pending,
				Account: login.Account, Token: login.Token, Leaf: conn.IsLeaf, Workload: workload.Name, Instance: login.Workload.Instance,
			})
		}
	}

	// Add the publish streams, which clients open directly to a membership service to publish in durable rooms.
	streamQuery := line.Query{Node: query.Server}
	if query.User != "" {
		streamQuery.User = &user
	}
	publishStreams, missingNodes := s.core.servers.queryPublishStreams(ctx, streamQuery)
	addPublishStreams(&result, publishStreams, missingNodes, func(c *bus.ConnectionInfo) bool { // the callback completes each entry, and reports whether to list it
		u, _, _ := state.User(c.SignPub)
		c.Handle = u.Handle
		c.Machine = u.Machine
		return query.Account == "" && inRoom(c.SignPub) // a publish stream leads only to rooms
	})
	return result, nil
}

// truncateClientText limits a client-supplied string to 64 bytes of valid UTF-8.
func truncateClientText(s string) string { return strings.ToValidUTF8(s[:min(len(s), 64)], "") }

// ConnectionCursor returns the pagination cursor, "<node>/<connection ID>", from which a list of connections resumes after c.
func ConnectionCursor(c bus.ConnectionInfo) string { return fmt.Sprintf("%s/%d", c.Server, c.CID) }

// ParseConnectionCursor parses a cursor from ConnectionCursor. The returned function reports whether a connection sorts after
// it.
func ParseConnectionCursor(s string) (isAfter func(bus.ConnectionInfo) bool, err error) {
	node, cidText, ok := strings.Cut(s, "/")
	cid, err := strconv.ParseUint(cidText, 10, 64)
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
	res, err := s.kickSelected(ctx, user, node, func(c sys.Connection) bool { return cid == 0 || c.CID == cid })
	if err != nil {
		return Result{}, err
	}

	// Also close the user's publish streams, which go directly to the membership services.
	closedStreams, missingNodes := s.core.servers.queryPublishStreams(ctx, line.Query{User: &user, Node: node, CID: cid, Close: true})
	res.Closed += len(closedStreams)
	for _, n := range missingNodes {
		if !slices.Contains(res.Swept.Missing, n) {
			res.Swept.Missing = append(res.Swept.Missing, n)
		}
	}
	return s.describeKick(res, user), nil
}

// KickInAccount is like Kick, but closes only connections to one application account. An owner can't close a leaf node's.
func (s *Store) KickInAccount(ctx context.Context, account bus.AppAccount, user bus.UserKey, node string, cid uint64) (Result, error) {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return Result{}, err
	}
	state := s.State()
	owner, isOwner := actingOwner(state, s.caller.Name)
	if u, _, exists := state.User(user); exists && isOwner {
		if err := checkOwnerKnows(state, owner, u, account); err != nil {
			return Result{}, err
		}
	}

	res, err := s.kickSelected(ctx, user, node, func(c sys.Connection) bool {
		login := access.ReadSession(c.Tags, c.Start, c.IsSuspended()).Login
		return login.Account == account && (cid == 0 || c.CID == cid) && (!isOwner || !c.IsLeaf)
	})
	if err != nil {
		return Result{}, err
	}
	return s.describeKick(res, user), nil
}

func (s *Store) describeKick(res Result, user bus.UserKey) Result {
	res.What = fmt.Sprintf("closed %s of %s", countOf(res.Closed, "connection"), s.State().NameOf(user))
	res.Elapsed = s.core.now().Sub(res.started)
	return res
}

// kickSelected closes those of a user's connections to the nats-servers for which isSelected returns true.
func (s *Store) kickSelected(ctx context.Context, user bus.UserKey, node string, isSelected func(sys.Connection) bool) (Result, error) {
	state := s.core.State()
	if err := s.caller.Allowed(s.core.view); err != nil {
		return Result{}, err
	}
	_, revision, ok := state.User(user)
	if !ok {
		return Result{}, state.UserNotFoundError(user)
	}

	lists, err := s.core.servers.listConnections(ctx, user, node, shortSweepTimeout)
	if err != nil {
		return Result{}, err
	}
	res := Result{Revision: revision, Swept: &DisconnectResult{}, started: state.Now}
	s.core.servers.closeConnections(ctx, &res, lists, shortSweepTimeout, func(c sys.Connection) bool {
		return string(c.User) == user.NKey() && isSelected(c)
	})
	return res, nil
}

// closeConnections closes the connections in lists for which mustClose returns true, and adds their number to
// res.Closed. It records in res.Swept which servers have closed all such connections (Answered), and which haven't
// (Missing). It gives up once timeout passes without a confirmation from any server.
func (s *serverClient) closeConnections(
	ctx context.Context, res *Result, lists sys.ConnectionLists, timeout time.Duration, mustClose func(sys.Connection) bool,
) {
	kickCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	idleTimer := time.AfterFunc(timeout, cancel)
	defer idleTimer.Stop()

	var mu sync.Mutex
	var wg errgroup.Group
	wg.SetLimit(maxConcurrentKicks)
	swept := res.Swept
	swept.Missing = append(swept.Missing, lists.Missing...)

	for _, listing := range lists.Whole {
		swept.Answered = append(swept.Answered, listing.Node)
		for _, conn := range listing.Rows {
			if !mustClose(conn) {
				continue
			}

			wg.Go(func() error {
				outcome := s.kick(kickCtx, listing, conn)
				s.log.Info("connection closed", "key", string(conn.User), "server", listing.Node, "client", conn.CID, "result", outcome)

				mu.Lock()
				defer mu.Unlock()
				if outcome.IsConfirmed() {
					idleTimer.Reset(timeout)
				}
				switch {
				case outcome == sys.Closed:
					res.Closed++
				case !outcome.IsConfirmed() && !slices.Contains(swept.Missing, listing.Node):
					swept.Missing = append(swept.Missing, listing.Node)
				}
				return nil
			})
		}
	}
	_ = wg.Wait() // the outcomes are in res

	// A server that listed its connections but failed to close one doesn't count as having answered.
	swept.Answered = slices.DeleteFunc(swept.Answered, func(n string) bool { return slices.Contains(swept.Missing, n) })
	slices.Sort(swept.Answered)
	slices.Sort(swept.Missing)
}

// kick asks the server that sent listing l to close c, which may be a client or a leaf node.
func (s *serverClient) kick(ctx context.Context, l *sys.Listing, c sys.Connection) sys.Outcome {
	if c.IsLeaf {
		return sys.LeafLink{Server: l.Server, Node: l.Node, Account: string(c.Account), CID: c.CID}.Kick(ctx, s.conn)
	}
	return sys.Kick(ctx, s.conn, l.Server, c.CID)
}
