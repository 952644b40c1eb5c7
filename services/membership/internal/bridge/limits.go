package bridge

import (
	"net/netip"
	"slices"
	"time"

	"unibus.internal/bus"
)

// loginGrace is how long a login is safe from newer ones of its own network. Without it, many clients that
// reconnect from behind one address would evict each other, and none would finish.
const loginGrace = time.Second

// add registers a connection that has not logged in. If there is no room, another such connection may
// have to go. Users who have logged in never do.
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

// chooseEviction returns the login that makes room for a new one from a network, or nil if the new one is
// refused. It is the oldest of the network with the most logins, so a flood mostly displaces itself.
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

// forget frees the place of a connection. The caller holds mu.
func (b *Bridge) forget(s *session) {
	delete(b.sessions, s)
	b.logins = slices.DeleteFunc(b.logins, func(other *session) bool { return other == s })
}
