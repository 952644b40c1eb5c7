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
	"unibus.internal/bus/lease"
	"unibus.internal/bus/line"
	"unibus.internal/bus/sys"
)

const (
	// sweepPatience is the time for which a change waits for the servers' lists, and
	// again for the connections that it closes itself. A dead server delays a change by
	// this much.
	sweepPatience = 2 * time.Second
	// kicksAtOnce is the largest number of simultaneous requests to close a connection.
	kicksAtOnce = 64
	// namesAge is the time for which the list of nodes is reused. A node that is newer than the
	// list and has admitted somebody is still a holder.
	namesAge = lease.Longest
)

// servers asks the nats-servers for the connections of users, and closes them.
type servers struct {
	all func(context.Context) ([]string, error) // asks for the names of all nodes
	// holders returns the services that have a lease; nil: nobody has lines.
	holders func() []lease.Holder
	conn    *nats.Conn
	log     *slog.Logger
	now     func() time.Time

	mu    sync.Mutex
	nodes []string // that must answer
	asked time.Time
}

// names returns the names of the nodes that must answer.
func (s *servers) names(ctx context.Context, fresh bool) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !fresh && s.nodes != nil && s.now().Sub(s.asked) < namesAge {
		return s.nodes, nil
	}
	nodes, err := s.all(ctx)
	if err != nil {
		return nil, err
	}
	s.nodes, s.asked = nodes, s.now()
	return nodes, nil
}

// withHolders adds the nodes of the services that have a lease.
func (s *servers) withHolders(nodes []string) []string {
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

// list asks the servers for the connections of a user, or of all users if user is
// zero. If node is not empty, it asks only that node.
func (s *servers) list(ctx context.Context, user bus.UserKey, node string) (sys.Lists, error) {
	nodes, err := s.names(ctx, false)
	if err != nil {
		return sys.Lists{}, err
	}
	nodes = s.withHolders(nodes)
	if slices.Contains(nodes, node) { // else the answers show whether such a server exists
		nodes = []string{node}
	}
	name := ""
	if user != (bus.UserKey{}) {
		name = user.NKey()
	}
	asking, cancel := context.WithTimeout(ctx, sweepPatience)
	defer cancel()
	lists := sys.List(asking, s.conn, nodes, name, s.now)
	if len(lists.Missing) > 0 { // somebody may have removed a node meanwhile
		if now, err := s.names(ctx, true); err == nil {
			lists.Missing = slices.DeleteFunc(lists.Missing, func(n string) bool { return !slices.Contains(now, n) })
		}
	}
	if node == "" {
		return lists, nil
	}
	maps.DeleteFunc(lists.Whole, func(_ string, l *sys.Listing) bool { return l.Node != node })
	if len(lists.Whole) == 0 && !slices.Contains(lists.Missing, node) {
		// An empty list for a misspelt name would look like a proof that there are no
		// connections.
		return sys.Lists{}, bus.E(bus.NotFound, "no server %s", node).WithHint("unibusctl cluster status")
	}
	lists.Missing = slices.DeleteFunc(lists.Missing, func(n string) bool { return n != node })
	return lists, nil
}

// Connections lists the open connections of users, sorted by node and connection
// number. A server uses each number once, so a connection keeps its place in the list.
// A server that does not answer within two seconds is in Missing; its connections are
// unknown, not zero. If the query names a node, only that server is asked. The list
// omits the services' own connections in account BUS.
func (s *Store) Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	now := s.hub.State()
	var user bus.UserKey
	if q.User != "" {
		var err error
		if user, err = now.KeyOf(q.User); err != nil {
			return bus.ConnectionList{}, err
		}
	}
	inside := func(bus.UserKey) bool { return true }
	if q.Room != "" {
		if _, _, ok := now.Room(q.Room); !ok {
			return bus.ConnectionList{}, NoRoom(q.Room)
		}
		inside = func(k bus.UserKey) bool {
			m, _, ok := now.Membership(q.Room, k)
			return ok && m.Status == bus.Present
		}
	}
	lists, err := s.hub.servers.list(ctx, user, q.Server)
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
			if err != nil || q.User != "" && k != user || !inside(k) {
				continue
			}
			u, _, known := now.User(k)
			if !known && q.User == "" {
				continue // a service, or an unknown user, whose connections the auth services close
			}
			t := c.Traffic()
			out.Connections = append(out.Connections, bus.ConnectionInfo{
				Server: l.Node, CID: c.CID, SignPub: k, NKey: k.NKey(), Handle: u.Handle, Suspended: c.Waits(),
				Address: net.JoinHostPort(string(c.Host), strconv.Itoa(t.Port)), Since: c.Start.UTC(), LastActivity: t.LastActivity.UTC(),
				Name: called(string(c.Name)), Lang: called(t.Lang), Version: called(t.Version), Subscriptions: t.Subs,
				InMsgs: t.InMsgs, OutMsgs: t.OutMsgs, InBytes: t.InBytes, OutBytes: t.OutBytes, PendingBytes: t.Pending,
			})
		}
	}
	lines := line.Query{Node: q.Server}
	if q.User != "" {
		lines.User = &user
	}
	open, silent := s.hub.servers.lines(ctx, lines)
	addLines(&out, open, silent, func(c *bus.ConnectionInfo) bool {
		u, _, _ := now.User(c.SignPub)
		c.Handle = u.Handle
		return inside(c.SignPub)
	})
	return out, nil
}

// called shortens a text that the client has chosen.
func called(s string) string { return strings.ToValidUTF8(s[:min(len(s), 64)], "") }

// ConnectionCursor returns the position of a connection in the list.
func ConnectionCursor(c bus.ConnectionInfo) string { return fmt.Sprintf("%s/%d", c.Server, c.CID) }

// ParseConnectionCursor reads the output of ConnectionCursor.
func ParseConnectionCursor(s string) (after func(bus.ConnectionInfo) bool, err error) {
	node, number, ok := strings.Cut(s, "/")
	cid, err := strconv.ParseUint(number, 10, 64)
	if !ok || err != nil {
		return nil, bus.E(bus.Invalid, "%q is no place in a list of connections", s)
	}
	return func(c bus.ConnectionInfo) bool {
		return cmp.Or(cmp.Compare(c.Server, node), cmp.Compare(c.CID, cid)) > 0
	}, nil
}

// Kick closes connections of a user: all of them, those to one node, or the one with
// that number on the node. The user may reconnect at once. Kick waits for no lease,
// because the user's access does not change.
func (s *Store) Kick(ctx context.Context, user bus.UserKey, node string, cid uint64) (Result, error) {
	now := s.hub.State()
	if err := s.caller.Allowed(s.hub.view); err != nil {
		return Result{}, err
	}
	u, revision, ok := now.User(user)
	if !ok {
		return Result{}, now.NoUser(user)
	}
	lists, err := s.hub.servers.list(ctx, user, node)
	if err != nil {
		return Result{}, err
	}
	res := Result{Revision: revision, Swept: &Swept{}}
	s.hub.servers.close(ctx, &res, lists, func(c sys.Connection) bool {
		return string(c.User) == user.NKey() && (cid == 0 || c.CID == cid)
	})
	closed, silent := s.hub.servers.lines(ctx, line.Query{User: &user, Node: node, CID: cid, Close: true})
	res.Closed += len(closed)
	for _, n := range silent {
		if !slices.Contains(res.Swept.Missing, n) {
			res.Swept.Missing = append(res.Swept.Missing, n)
		}
	}
	res.What, res.Elapsed = fmt.Sprintf("closed %d of %s", res.Closed, u.Handle), s.hub.now().Sub(now.Now)
	return res, nil
}

// close makes the servers close the connections for which must returns true. It adds
// the closed ones to res, and the servers that did not confirm.
func (s *servers) close(ctx context.Context, res *Result, lists sys.Lists, must func(sys.Connection) bool) {
	kicking, cancel := context.WithTimeout(ctx, sweepPatience)
	defer cancel()
	var closing sync.WaitGroup
	var mu sync.Mutex
	places := make(chan struct{}, kicksAtOnce)
	w := res.Swept
	w.Missing = append(w.Missing, lists.Missing...)
	for _, l := range lists.Whole {
		w.Answered = append(w.Answered, l.Node)
		for _, c := range l.Rows {
			if !must(c) {
				continue
			}
			places <- struct{}{}
			closing.Go(func() {
				defer func() { <-places }()
				out := sys.Kick(kicking, s.conn, l.Server, c.CID)
				s.log.Info("connection closed", "key", string(c.User), "server", l.Node, "client", c.CID, "result", out)
				mu.Lock()
				defer mu.Unlock()
				switch {
				case out == sys.Closed:
					res.Closed++
				case !out.Proven() && !slices.Contains(w.Missing, l.Node):
					w.Missing = append(w.Missing, l.Node)
				}
			})
		}
	}
	closing.Wait()
	w.Answered = slices.DeleteFunc(w.Answered, func(n string) bool { return slices.Contains(w.Missing, n) })
	slices.Sort(w.Answered)
	slices.Sort(w.Missing)
}
