package proxy

import (
	"bufio"
	"context"
	"net"
	"time"

	"unibus.internal/internal/tick"
)

const (
	// greetingTimeout is how long a silent node has to send its INFO on a new connection, which takes two round trips.
	greetingTimeout = 2500 * time.Millisecond
	// greetingInterval is the pause between those new connections. One may be lost, or a load balancer may send it to
	// another node.
	greetingInterval = 400 * time.Millisecond
	// otherNodeTimeout is how long another node then has for three round trips. If the network is slow for all nodes,
	// this times out too, and the silent node isn't blamed.
	otherNodeTimeout = 2 * time.Second
)

func (p *nodePicker) markHeard(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heardAt[name] = time.Now()
}

// wasHeardRecently reports whether the named node has sent anything, on any connection, in about the last
// suspectSilence.
func (p *nodePicker) wasHeardRecently(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.heardAt[name]) < suspectSilence-watchInterval/2
}

// isFrozen reports whether a node has stopped responding while another node still responds. Silence on one connection
// doesn't prove that: its PING may be queued behind megabytes on a slow network, or the node may be throttling a fast
// publisher.
func (p *nodePicker) isFrozen(ctx context.Context, node *nodeConn, login Login) bool {
	ctx = context.WithoutCancel(ctx) // all connections to the node share this check, so one caller must not cancel it
	name := node.facts.Name

	frozen, _, _ := p.frozenChecks.Do(name, func() (any, error) {
		if p.wasHeardRecently(name) || p.acceptsNewConnection(ctx, node) {
			return false, nil
		}

		// Avoid the node first, so that reachesOtherNode prefers the others.
		p.avoid(node.address)
		return p.reachesOtherNode(ctx, name, login) && !p.wasHeardRecently(name), nil
	})
	return frozen == true // frozen has the type any
}

// acceptsNewConnection reports whether node is alive, by opening new connections to its address until one gets an INFO
// with its name, or greetingTimeout passes.
func (p *nodePicker) acceptsNewConnection(ctx context.Context, node *nodeConn) bool {
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout)
	defer cancel()

	// Start a new attempt every greetingInterval, without waiting for the earlier ones. A success is recorded with
	// markHeard, and ends the loop.
	name := node.facts.Name
	for ctx.Err() == nil {
		go func() {
			if p.readName(ctx, node.socket.RemoteAddr().String()) == name {
				p.markHeard(name)
				cancel()
			}
		}()
		_ = tick.Pause(ctx, greetingInterval)
	}
	return p.wasHeardRecently(name)
}

// reachesOtherNode reports whether a new connection succeeds within otherNodeTimeout, and leads to a node other than
// the named one.
func (p *nodePicker) reachesOtherNode(ctx context.Context, name string, login Login) bool {
	ctx, cancel := context.WithTimeout(ctx, otherNodeTimeout)
	defer cancel()

	cred, err := login.load()
	if err != nil {
		return false
	}
	other, err := p.connect(ctx, cred)
	if err != nil {
		return false
	}
	other.close()
	return other.greeting.Name != name
}

// readServerName connects to address, and returns the server name in its initial INFO, or "" on failure.
func readServerName(ctx context.Context, address string) string {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return ""
	}
	closeSocket := func() { _ = socket.Close() }
	defer closeSocket()
	defer context.AfterFunc(ctx, closeSocket)()

	greeting, _ := readGreeting(bufio.NewReaderSize(socket, maxLineSize)) // on error, the name is empty
	return greeting.Name
}
