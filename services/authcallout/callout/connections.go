package callout

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/sys"
	"unibus.internal/services/authcallout/internal/connlimit"
)

// connTable is the table of users' open connections, built from the servers' connect and disconnect events.
// Connection lists correct the table, because an event can be lost and a killed server sends none. The caller must
// synchronize access.
type connTable struct {
	byID    map[connID]*connection
	users   map[string]*userConns // by the nkey that the servers report
	servers map[string]*server    // by id; a server has a new id after each start
	places  *connlimit.Limiter    // is told of the connections to application accounts; may be nil
	rates   *connectLimiter       // likewise
}

// connID identifies a client connection by its server and client ID (cid). It is never reused, because a server never
// reuses a cid.
type connID struct {
	server *server
	cid    uint64
}

// server identifies one nats-server process, from its start to its exit.
type server struct {
	id, node     string
	unresponsive bool // it did not answer the last request
	kicks        kickQueue
}

// connection is an open connection.
type connection struct {
	access.Session
	id               connID
	owner            *userConns
	index            int // in owner.conns
	host, name       string
	isOpenEnded      bool // the TTL does not limit its credential
	isLeaf           bool
	firstSeen        time.Time      // local time of the first event or list that included this connection
	hintedAccess     *access.Access // the access for which the client last got a reconnect hint
	kick             *kick          // the current attempt to close it
	closeUnconfirmed bool           // the server did not confirm that it was closed
	renewTimer       *time.Timer    // closes it before its credential expires; may be nil
	lastCloseTimer   *time.Timer    // closes it in the last seconds of its credential, also without a lease; may be nil
}

// userConns holds the open connections of one user.
type userConns struct {
	nkey             string
	key              bus.UserKey // zero if nkey is invalid
	conns            []*connection
	inApps           int            // how many of them are in application accounts
	checkedAccess    *access.Access // the access against which all connections were last checked
	expiryTimer      *time.Timer    // may be nil
	lastLimitCheck   time.Time      // time of the last check of the limit
	limitCheckQueued bool           // waits for a check of the limit
	lastLimitAudit   time.Time      // time of the last audit entry about too many connections
}

func newConnTable() *connTable {
	return &connTable{
		byID: map[connID]*connection{}, users: map[string]*userConns{}, servers: map[string]*server{},
	}
}

// ensureServer returns the server with that id, and adds it if it is new.
func (t *connTable) ensureServer(id, node []byte) (s *server, known bool) {
	if s = t.servers[string(id)]; s != nil {
		return s, true
	}
	s = &server{id: string(id), node: string(node)}
	t.servers[s.id] = s
	return s, false
}

// add adds a connection. An existing entry is replaced: either a connection list arrived before the connect event, or
// the client has authenticated again.
func (t *connTable) add(s *server, e sys.Connection, now time.Time) *connection {
	id := connID{s, e.CID}
	if old := t.byID[id]; old != nil {
		t.remove(old)
	}
	u := t.users[string(e.User)]
	if u == nil {
		u = &userConns{nkey: string(e.User), key: decodeUserKey(e.User)}
		t.users[u.nkey] = u
	}
	c := &connection{
		Session: access.ReadSession(e.Tags, e.Start, e.IsSuspended()), id: id, owner: u, host: string(e.Host),
		name: truncateName(e.Name), firstSeen: now, isOpenEnded: isMarkedOpenEnded(e.Tags), isLeaf: e.IsLeaf,
	}
	t.byID[id] = c
	t.takePlace(c)
	c.index = len(u.conns)
	u.conns = append(u.conns, c)
	return c
}

// decodeUserKey converts the nkey in a server's report. It does not check the key,
// because that was done when the user was registered.
func decodeUserKey(nkey []byte) (k bus.UserKey) {
	raw, err := nkeys.Decode(nkeys.PrefixByteUser, nkey)
	if err == nil && len(raw) == len(k) {
		copy(k[:], raw)
	}
	return k
}

// truncateName limits the length of the name that a client has chosen.
func truncateName(name []byte) string { return string(name[:min(len(name), 64)]) }

func (t *connTable) remove(c *connection) {
	if t.byID[c.id] != c {
		return
	}
	delete(t.byID, c.id)
	t.freePlace(c)
	if c.renewTimer != nil {
		c.renewTimer.Stop()
	}
	if c.lastCloseTimer != nil {
		c.lastCloseTimer.Stop()
	}
	u := c.owner
	last := len(u.conns) - 1
	u.conns[last].index = c.index
	u.conns[c.index] = u.conns[last]
	u.conns = slices.Delete(u.conns, last, last+1)
	if len(u.conns) == 0 {
		delete(t.users, u.nkey)
		if u.expiryTimer != nil {
			u.expiryTimer.Stop()
		}
	}
}

// connsOnServer returns the connections to a server. If only is not empty, it returns just those of that user.
func (t *connTable) connsOnServer(s *server, only string) (out []*connection) {
	candidates := maps.Values(t.byID)
	if only != "" {
		candidates = slices.Values(cmp.Or(t.users[only], &userConns{}).conns)
	}
	for c := range candidates {
		if c.id.server == s {
			out = append(out, c)
		}
	}
	return out
}

// excessConns returns the user's connections that exceed limit, oldest first, so that the user keeps the newest ones.
// It ignores connections that are being closed. It also ignores those on unresponsive servers, which may no longer
// exist. An application account has a limit of its own, because the replicas of one program share a user there.
//
// Each auth service instance may know only some of the connections. Together the instances still never close too many,
// because an instance closes a connection only if it knows of at least limit newer ones.
func (u *userConns) excessConns(limit int, isResponsive func(*server) bool) []*connection {
	if len(u.conns)-u.inApps <= limit {
		return nil
	}
	live := make([]*connection, 0, len(u.conns))
	for _, c := range u.conns {
		if c.kick == nil && !c.isInApp() && isResponsive(c.id.server) {
			live = append(live, c)
		}
	}
	if len(live) <= limit {
		return nil
	}
	slices.SortFunc(live, func(a, b *connection) int {
		return cmp.Or(a.Start.Compare(b.Start), cmp.Compare(a.id.server.id, b.id.server.id), cmp.Compare(a.id.cid, b.id.cid))
	})
	return live[:len(live)-limit]
}
