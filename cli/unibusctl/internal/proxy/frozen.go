package proxy

import (
	"bufio"
	"context"
	"net"
	"time"
)

const (
	// greetingTimeout is how long a silent node has to greet a new connection, which takes two round trips.
	greetingTimeout = 2500 * time.Millisecond
	// greetingInterval is the pause between those connections. One may be lost, or a load balancer may take it to another node.
	greetingInterval = 400 * time.Millisecond
	// otherNodeTimeout is how long another node then has for three round trips. A network that slows all nodes down fails this too.
	otherNodeTimeout = 2 * time.Second
)

func (p *nodePicker) markHeard(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heardAt[name] = time.Now()
}

func (p *nodePicker) wasHeard(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.heardAt[name]) < suspectSilence-watchInterval/2
}

// isFrozen reports whether a node gives no sign of life while another one does. The silence of one connection does not show that:
// its PING may wait behind megabytes on a slow network, or the node may hold a fast publisher back.
func (p *nodePicker) isFrozen(ctx context.Context, node *nodeConn, login Login) bool {
	ctx = context.WithoutCancel(ctx) // all links to the node share the check
	name := node.facts.Name
	verdict, _, _ := p.checks.Do(name, func() (any, error) {
		if p.wasHeard(name) || p.greets(ctx, node) {
			return false, nil
		}
		p.avoid(node.address)
		return p.reachesOtherNode(ctx, name, login) && !p.wasHeard(name), nil
	})
	return verdict == true
}

func (p *nodePicker) greets(ctx context.Context, node *nodeConn) bool {
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout)
	defer cancel()
	name := node.facts.Name
	for ctx.Err() == nil {
		go func() {
			if p.readName(ctx, node.socket.RemoteAddr().String()) == name {
				p.markHeard(name)
				cancel()
			}
		}()
		pause(ctx, greetingInterval)
	}
	return p.wasHeard(name)
}

func (p *nodePicker) reachesOtherNode(ctx context.Context, name string, login Login) bool {
	ctx, cancel := context.WithTimeout(ctx, otherNodeTimeout)
	defer cancel()
	c, err := login.load()
	if err != nil {
		return false
	}
	other, err := p.connect(ctx, c)
	if err != nil {
		return false
	}
	other.close()
	return other.greeting.Name != name
}

// readServerName returns the name with which the server at address greets, or "".
func readServerName(ctx context.Context, address string) string {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return ""
	}
	closeSocket := func() { _ = socket.Close() }
	defer closeSocket()
	defer context.AfterFunc(ctx, closeSocket)()
	greeting, _ := readGreeting(bufio.NewReaderSize(socket, maxLineSize))
	return greeting.Name
}
