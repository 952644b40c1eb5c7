package proxy

import "sync"

// link is a logged-in connection to a node. It tracks which of the client's operations the node has confirmed: a node
// answers PINGs in order, and only after it has processed everything before them. Callers must count an operation while
// the sink is locked, so that the order matches the wire.
type link struct {
	*nodeConn

	mu              sync.Mutex
	operations      uint64 // sent by the client
	pings           uint64 // sent by the client or the proxy
	pongs           uint64
	proxyPingNumber uint64 // the position of the proxy's last PING among all pings
	opsBeforePing   uint64 // the operations sent before that PING
	confirmed       uint64 // the operations that the node has confirmed
	hasPonged       bool   // the node has answered one of the proxy's PINGs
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
	return l.pongs < l.proxyPingNumber
}

// beginPing counts a PING from the proxy, and returns the line to send. The previous one must have been answered.
func (l *link) beginPing() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pings++
	l.proxyPingNumber = l.pings
	l.opsBeforePing = l.operations
	return []byte(pingLine)
}

// recordPong counts a PONG from the node, and reports whether it answers the proxy's PING instead of one from the
// client. If so, the operations sent before that PING are confirmed.
func (l *link) recordPong() (isForProxy bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// A node answers PINGs in order, so the nth PONG answers the nth PING on the connection, whoever sent it.
	l.pongs++
	if l.pongs != l.proxyPingNumber {
		return false
	}
	l.confirmed = l.opsBeforePing
	l.hasPonged = true
	return true
}

// isConfirmed reports whether the node has received everything that the client has sent. It is false before the first
// PONG, so that a node that accepts logins and immediately closes them doesn't cause a reconnect loop.
func (l *link) isConfirmed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hasPonged && l.confirmed == l.operations
}
