package proxy

import (
	"fmt"
	"testing"
	"time"
)

// connectIdle connects 40 subscribers to n1, spread over one second. It lets them settle, and resets the ping counts.
func (s *scene) connectIdle() (clients []*peer) {
	for range 40 {
		clients = append(clients, s.connectWith(respondToPings, "SUB a 1"))
		pass(25 * time.Millisecond)
	}
	pass(4 * time.Second)
	for i, client := range clients {
		client.want("INFO")
		s.links[i].pings.Store(0)
	}
	return clients
}

func wantAll(clients []*peer, lines ...string) {
	for _, client := range clients {
		client.t.Helper()
		client.want(lines...)
	}
}

func TestIdleLinksShareTheirPings(t *testing.T) {
	runScene(t, "healthy", func(s *scene) {
		clients := s.connectIdle()
		s.set(faults{withoutGreeting: "n1"}) // only pings can show that it is alive
		pass(5 * time.Minute)
		wantAll(clients)
		var total int32
		for i, l := range s.links {
			total += l.pings.Load()
			if l.pings.Load() < 19 {
				s.t.Errorf("link %d got only %d pings in five minutes", i, l.pings.Load())
			}
		}
		if total > 1400 { // 20 for each link, and two a second
			s.t.Errorf("40 idle links got %d pings in five minutes", total)
		}
	})
	runScene(t, "all links but one are blackholed", func(s *scene) {
		clients := s.connectIdle()
		s.set(faults{withoutGreeting: "n1"})
		for _, l := range s.links[:39] {
			l.isBlackholed.Store(true)
		}
		pass(100 * time.Second)
		wantAll(clients)
		pass(25 * time.Second)
		wantAll(clients[:39], "EOF")
		clients[39].want()
	})
	runScene(t, "one link breaks", func(s *scene) {
		s.connectIdle()
		s.links[0].close()
		pass(time.Second)
		for i, l := range s.links[1:] {
			if l.pings.Load() == 0 {
				s.t.Errorf("link %d was not checked", i+1)
			}
		}
	})
	runScene(t, "a publisher is confirmed within a second", func(s *scene) {
		s.connectIdle()
		pass(110 * time.Millisecond)
		publisher := s.connect()
		pass(3 * time.Second)
		publisher.send(order)
		pass(time.Second)
		s.lastLink().close()
		publisher.want("INFO")
	})
}

func TestAllIdleLinksLeaveAFrozenNode(t *testing.T) {
	for delay := time.Duration(0); delay < 16*time.Second; delay += 3300 * time.Millisecond {
		runScene(t, fmt.Sprint("after ", delay), func(s *scene) {
			clients := s.connectIdle()
			pass(delay)
			s.set(faults{withoutPong: "n1", withoutGreeting: "n1"})
			pass(5 * time.Second)
			wantAll(clients)
			pass(1100 * time.Millisecond)
			wantAll(clients, "EOF")
		})
	}
}
