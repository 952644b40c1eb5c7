package callout

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/authcallout/internal/connlimit"
)

// connTable is the table of users' open connections, built from the servers' connect and disconnect events.
// Connection lists correct the table, because an event can be lost and a killed server sends none. The caller must
// synchronize access.
type connTable struct {
	byID        map[connID]*connection
	users       map[string]*userConns // by the nkey that the servers report
	servers     map[string]*server    // by id; a server has a new id after each start
	connLimiter *connlimit.Limiter    // is told about the connections to application accounts; may be nil
	rateLimiter *connectLimiter       // is told about the same connections; may be nil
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
	expiryCloseTimer *time.Timer    // closes it in the last seconds of its credential, even without a lease; may be nil
}

// userConns holds the open connections of one user.
type userConns struct {
	nkey             string
	key              bus.UserKey // zero if nkey is invalid
	conns            []*connection
	numAppConns      int            // how many of conns are in application accounts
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

// ensureServer returns the server with that ID, and adds it if it is new. known reports whether it existed before.
func (t *connTable) ensureServer(id, node []byte) (s *server, known bool) {
	if existing := t.servers[string(id)]; existing != nil {
		return existing, true
	}
	s = &server{id: string(id), node: string(node)}
	t.servers[s.id] = s
	return s, false
}

// add adds a connection that srv has reported, and returns its entry. An existing entry is replaced: either a
// connection list arrived before the connect event, or the client has authenticated again.
func (t *connTable) add(srv *server, reported sys.Connection, now time.Time) *connection {
	id := connID{srv, reported.CID}
	if old := t.byID[id]; old != nil {
		t.remove(old)
	}

	user := t.users[string(reported.User)]
	if user == nil {
		user = &userConns{nkey: string(reported.User), key: decodeUserKey(reported.User)}
		t.users[user.nkey] = user
	}

	// The connection's tags, which the auth service set at login, describe its session. isOpenEnded means that its
	// credential isn't limited by the usual time to live.
	conn := &connection{
		Session: access.ReadSession(reported.Tags, reported.Start, reported.IsSuspended()), id: id, owner: user, host: string(reported.Host),
		name: truncateName(reported.Name), firstSeen: now, isOpenEnded: isMarkedOpenEnded(reported.Tags), isLeaf: reported.IsLeaf,
	}
	t.byID[id] = conn
	t.countAppConn(conn)
	conn.index = len(user.conns)
	user.conns = append(user.conns, conn)
	return conn
}

// decodeUserKey converts the nkey in a server's report, and returns the zero key if it is malformed. It does not
// validate the key further, because that was done when the user was registered.
func decodeUserKey(nkey []byte) (k bus.UserKey) {
	alg, raw, err := nkeys.Decode(nkeys.PrefixByteUser, nkey)
	if err == nil && alg == nkeys.AlgEd25519 && len(raw) == len(k) {
		copy(k[:], raw)
	}
	return k
}

// truncateName limits the length of the name that a client has chosen.
func truncateName(name []byte) string { return string(name[:min(len(name), 64)]) }

// remove deletes conn from the table and stops its timers. It also forgets the user if that was their last connection.
// It does nothing if conn has already been removed or replaced.
func (t *connTable) remove(conn *connection) {
	if t.byID[conn.id] != conn {
		return
	}

	delete(t.byID, conn.id)
	t.uncountAppConn(conn)
	if conn.renewTimer != nil {
		conn.renewTimer.Stop()
	}
	if conn.expiryCloseTimer != nil {
		conn.expiryCloseTimer.Stop()
	}

	// Fill the gap in the user's list with its last connection.
	user := conn.owner
	last := len(user.conns) - 1
	user.conns[last].index = conn.index
	user.conns[conn.index] = user.conns[last]
	user.conns = slices.Delete(user.conns, last, last+1)

	if len(user.conns) == 0 {
		delete(t.users, user.nkey)
		if user.expiryTimer != nil {
			user.expiryTimer.Stop()
		}
	}
}

// connsOnServer returns the connections to a server. If onlyUser is not empty, it returns just those of the user with
// that nkey.
func (t *connTable) connsOnServer(srv *server, onlyUser string) (conns []*connection) {
	candidates := maps.Values(t.byID)
	if onlyUser != "" {
		candidates = slices.Values(cmp.Or(t.users[onlyUser], &userConns{}).conns) // none if the user is unknown
	}

	for c := range candidates {
		if c.id.server == srv {
			conns = append(conns, c)
		}
	}
	return conns
}

// excessConns returns the connections to close because the user has more than limit, oldest first, so that the user
// keeps the newest ones.
//
// Each auth service instance may know only some of the connections. Together the instances still never close too many,
// because an instance closes a connection only if it knows of at least limit newer ones.
func (u *userConns) excessConns(limit int, isResponsive func(*server) bool) []*connection {
	if len(u.conns)-u.numAppConns <= limit {
		return nil
	}

	// Count only live connections. Skip those that are already being closed (kick is set), and those on unresponsive
	// servers, which may no longer exist. Also skip connections to application accounts. They have their own limit,
	// because all instances of an application log in as one user.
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
