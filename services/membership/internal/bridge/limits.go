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
	if len(b.logins) >= maxLogins || len(b.sessions) >= b.cfg.MaxConnections {
		victim := chooseEviction(b.logins, s.peer.Network, s.began)
		if victim == nil {
			b.refused.WithLabelValues(refusedFull).Inc()
			return bus.E(bus.Unavailable, "this node has too many WebSocket connections")
		}
		victim.cancel(refusal(refusedEvicted))
		b.forget(victim)
	}
	b.sessions[s] = struct{}{}
	b.logins = append(b.logins, s)
	b.running.Add(1)
	return nil
}

// chooseEviction picks the pending login to close in favor of a new connection from the network from. It returns nil if
// the new connection should be refused instead. It picks the oldest login of the network that has the most, so a flood
// mostly displaces itself.
func chooseEviction(logins []*session, from netip.Prefix, now time.Time) (victim *session) {
	counts := map[netip.Prefix]int{}
	for _, s := range logins {
		counts[s.peer.Network]++
	}
	for _, s := range logins {
		if victim == nil || counts[s.peer.Network] > counts[victim.peer.Network] {
			victim = s
		}
	}
	if victim != nil && counts[victim.peer.Network] <= counts[from]+1 && now.Sub(victim.began) < loginGrace {
		return nil
	}
	return victim
}

// markAdmitted records that a user has logged in.
func (b *Bridge) markAdmitted(s *session) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s.admitted = true
	b.logins = slices.DeleteFunc(b.logins, func(other *session) bool { return other == s })
}

// remove ends a connection that add has accepted.
func (b *Bridge) remove(s *session) {
	s.cancel(nil)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.forget(s)
	b.running.Done()
}

// forget removes a session from the bridge, so that it no longer uses up the connection limits. The caller must hold
// mu.
func (b *Bridge) forget(s *session) {
	delete(b.sessions, s)
	b.logins = slices.DeleteFunc(b.logins, func(other *session) bool { return other == s })
}
