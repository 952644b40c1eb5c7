package bridge

import (
	"net/netip"
	"slices"
	"time"

	"unibus.internal/bus"
)

// loginGrace is how long a connection that is still logging in is protected from eviction by newer connections from the
// same network. Without it, many clients reconnecting from behind one address would evict each other, and none would
// finish.
const loginGrace = time.Second

// add registers a new connection that has not logged in yet. At the connection limit it either evicts another
// connection that has not logged in, or returns an error. Logged-in connections are never evicted.
func (b *Bridge) add(s *session) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.draining.Load() {
		return bus.E(bus.Unavailable, "this node is stopping")
	}

	if len(b.pendingLogins) >= maxPendingLogins || len(b.sessions) >= b.cfg.MaxConnections {
		victim := chooseEviction(b.pendingLogins, s.peer.Network, s.began)
		if victim == nil {
			b.refused.WithLabelValues(refusedFull).Inc()
			return bus.E(bus.Unavailable, "this node has too many WebSocket connections")
		}
		victim.cancel(rejection(refusedEvicted))
		b.unregisterLocked(victim)
	}

	b.sessions[s] = struct{}{}
	b.pendingLogins = append(b.pendingLogins, s)
	b.running.Add(1)
	return nil
}

// chooseEviction picks the pending login to close in favor of a new connection from newNetwork. It returns nil if the
// new connection should be rejected instead. It picks the oldest login of the network that has the most, so a flood
// mostly displaces itself. logins must be sorted oldest first.
func chooseEviction(logins []*session, newNetwork netip.Prefix, now time.Time) (victim *session) {
	counts := map[netip.Prefix]int{}
	for _, s := range logins {
		counts[s.peer.Network]++
	}

	for _, s := range logins {
		if victim == nil || counts[s.peer.Network] > counts[victim.peer.Network] {
			victim = s
		}
	}

	// Spare a recent login, unless its network has more pending logins than the new connection's network would have
	// with it.
	if victim != nil && counts[victim.peer.Network] <= counts[newNetwork]+1 && now.Sub(victim.began) < loginGrace {
		return nil
	}
	return victim
}

// markLoggedIn records that a user has logged in.
func (b *Bridge) markLoggedIn(s *session) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s.isLoggedIn = true
	b.pendingLogins = slices.DeleteFunc(b.pendingLogins, func(other *session) bool { return other == s })
}

// remove closes and unregisters a session that add has accepted.
func (b *Bridge) remove(s *session) {
	s.cancel(nil)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unregisterLocked(s)
	b.running.Done()
}

// unregisterLocked removes a session from the bridge, so that it no longer uses up the connection limits. The caller must hold
// mu.
func (b *Bridge) unregisterLocked(s *session) {
	delete(b.sessions, s)
	b.pendingLogins = slices.DeleteFunc(b.pendingLogins, func(other *session) bool { return other == s })
}
