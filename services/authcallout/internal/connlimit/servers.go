package connlimit

import (
	"maps"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// This file finds out which servers are alive, and which limits they declare. It asks them only when somebody logs in to an account.

const (
	// pingSubject asks all servers for their STATSZ, in account CTRL. A server answers that on a queue of its own, and so not
	// behind long lists of streams or connections. Each response identifies the server's configuration.
	pingSubject = "unibus.ask.servers.statsz"
	// minPingInterval bounds the work that the clients of a full account cause by trying again.
	minPingInterval = 50 * time.Millisecond
	// forgetAfter is how long a server without connections stays known after its last response.
	forgetAfter = time.Minute
)

// server is one nats-server process. After a restart it has another ID, and is another server.
type server struct {
	slots     map[uint64]slot // by client ID
	byAccount map[bus.AppAccount]int
	byHolder  map[Holder]int

	accountLimits      sys.AppAccounts // from the server's account lists; nil until it has sent them
	leafAccounts       []bus.AppAccount
	configDigest       string    // of the configuration that those lists belong to
	limitsCheckedAt    time.Time // when a response last showed that they are current
	lastLimitsResponse uint64    // the value of Limiter.responseCount at that response

	respondedAt  time.Time
	lastResponse uint64 // the value of Limiter.responseCount at its last response
	isSilent     bool   // a login has waited for it in vain, and it has not responded since
}

// Watch lets the Limiter ask the servers over control, a connection to account CTRL. Call it before the first login.
func (l *Limiter) Watch(control *nats.Conn) error {
	inbox := control.NewInbox()
	if _, err := control.Subscribe(inbox, func(m *nats.Msg) { l.handleResponse(m.Data) }); err != nil {
		return bus.E(bus.Unavailable, "cannot subscribe to the servers' limits of connections: %w", err)
	}
	l.ping = func() { // a failure looks like a ping that no server answers
		_ = control.PublishRequest(sys.ListsSubject, inbox, nil)
		_ = control.PublishRequest(pingSubject, inbox, nil)
	}
	return nil
}

// schedulePing makes sure that all servers are pinged soon, but at most once per minPingInterval. The caller must hold
// mu.
func (l *Limiter) schedulePing() {
	if l.isPingScheduled {
		return
	}

	l.isPingScheduled = true
	time.AfterFunc(minPingInterval-time.Since(l.pingedAt), func() { // runs at once if the interval has already passed
		l.mu.Lock()
		l.isPingScheduled = false
		l.pingedAt = time.Now()
		l.mu.Unlock()
		l.ping()
	})
}

// handleResponse records a server's response to a ping, which may have its account limits, and wakes up the logins that are
// waiting. A late response counts too, such as that of a frozen server that runs again.
func (l *Limiter) handleResponse(data []byte) {
	response, ok := sys.ParseServerMetadata(data)
	if !ok {
		return
	}

	accountLimits := sys.AppAccountsIn(response.Metadata)
	l.mu.Lock()
	defer l.mu.Unlock()

	// Forget the servers that have no connections and haven't responded for a while.
	maps.DeleteFunc(l.servers, func(_ string, s *server) bool { return len(s.slots) == 0 && time.Since(s.respondedAt) > forgetAfter })

	l.responseCount++
	srv := l.ensureServer(response.ID)
	srv.respondedAt = time.Now()
	srv.lastResponse = l.responseCount
	srv.isSilent = false

	// A busy server sends its lists late. Its quick response confirms the known ones, unless the configuration has changed.
	digest := response.Metadata[sys.ConfigDigestKey]
	if response.IsComplete {
		srv.accountLimits = accountLimits
		srv.leafAccounts = sys.LeafAccountsIn(response.Metadata)
		srv.configDigest = digest
	}
	if digest == srv.configDigest {
		srv.limitsCheckedAt = srv.respondedAt
		srv.lastLimitsResponse = l.responseCount
	}

	close(l.nextResponse)
	l.nextResponse = make(chan struct{})
}

// ensureServer returns the server with this ID, and adds it if it is new. The caller must hold mu.
func (l *Limiter) ensureServer(id string) *server {
	s := l.servers[id]
	if s == nil {
		s = &server{slots: map[uint64]slot{}, byAccount: map[bus.AppAccount]int{}, byHolder: map[Holder]int{}}
		l.servers[id] = s
	}
	return s
}
