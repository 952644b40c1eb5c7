package proxy

import "sync"

// link is a logged-in connection to a node. It counts what the node has confirmed: a node responds to PINGs in their order, and only
// after all that came before them. Count an operation while the sink is locked, so that the order is that of the wire.
type link struct {
	*nodeConn

	mu         sync.Mutex
	operations uint64 // of the program
	pings      uint64 // of the program and the proxy
	pongs      uint64
	ownPing    uint64 // the number of the proxy's last PING among pings
	covered    uint64 // the operations before that PING
	confirmed  uint64
	hasPonged  bool // to the proxy
}

func (l *link) countOperation(isPing bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.operations++
	if isPing {
		l.pings++
	}
}

// awaitsPong reports whether the proxy's last PING is still unanswered.
func (l *link) awaitsPong() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pongs < l.ownPing
}

// beginPing returns the proxy's next PING. The previous one must have been answered.
func (l *link) beginPing() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pings++
	l.ownPing = l.pings
	l.covered = l.operations
	return []byte(pingLine)
}

func (l *link) countPong() (isForProxy bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pongs++
	if l.pongs != l.ownPing {
		return false
	}
	l.confirmed = l.covered
	l.hasPonged = true
	return true
}

// isConfirmed reports whether the node has all that the program has sent. A link that ends before its first PONG never is, so a node
// that admits logins and closes them at once causes no loop.
func (l *link) isConfirmed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hasPonged && l.confirmed == l.operations
}
