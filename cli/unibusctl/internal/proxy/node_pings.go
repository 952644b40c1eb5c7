package proxy

import "time"

const (
	// idlePingInterval is how often a link is pinged when nothing else calls for it. It is shorter than the nodes' ping_interval,
	// so that they don't send pings of their own as well.
	idlePingInterval = 15 * time.Second
	// minProbeInterval is the shortest time between two pings that only check whether a node is alive. It is well below
	// watchInterval, so that a node's only link sends one on every tick, even after a late tick.
	minProbeInterval = watchInterval / 2
)

// nodePinger decides when to ping the node on one link. A response on any link shows that the node is alive, so most idle links
// can stay quiet.
type nodePinger struct {
	session  *session
	link     *link
	pingedAt time.Time
	sending  singleTask
}

// pingIfDue pings the node if this link (one client's connection to the node) needs a ping of its own, or if no other
// link has just pinged that node. It must be called once in each watchInterval.
func (p *nodePinger) pingIfDue() {
	// If this link's last ping is still being sent or awaits its PONG, leave it to the other links to test the node.
	if p.sending.isRunning.Load() || p.link.awaitsPong() {
		return
	}
	if p.needsOwnPing() || p.session.proxy.nodes.claimProbe(p.link.facts.Name) {
		p.pingedAt = time.Now()
		p.sending.startUnlessRunning(func() { p.session.sendOnLink(p.link, p.link.beginPing) })
	}
}

// needsOwnPing reports whether this link (one client's connection to a node) must be pinged itself, because a ping on
// another link to the same node wouldn't be enough.
func (p *nodePinger) needsOwnPing() bool {
	s := p.session
	switch lastBreak := s.proxy.lastLinkBreak.Load(); {
	case !s.hasSubscribed.Load() && !p.link.isConfirmed():
		// A publisher can move to a new link only once the node has confirmed its messages. See mayKeepSocket.
		return true
	case !s.proxy.nodes.wasHeardRecently(p.link.facts.Name):
		// Try every link before the node is declared frozen.
		return true
	case lastBreak != nil && !lastBreak.Before(p.pingedAt):
		// A load balancer that dropped another link may have dropped this one too.
		return true
	// readSteps is odd while a read is waiting. So an even count means that the proxy isn't reading from the node: it
	// is waiting for a slow client, and can't answer the node's pings.
	case p.link.in.readSteps.Load()%2 == 0:
		return true
	}
	return time.Since(p.pingedAt) >= idlePingInterval
}

// claimProbe reports whether the caller should ping the named node on behalf of all links to it. It returns true at
// most once in each minProbeInterval.
func (p *nodePicker) claimProbe(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.probedAt[name]) < minProbeInterval {
		return false
	}
	p.probedAt[name] = time.Now()
	return true
}
