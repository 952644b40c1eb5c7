package proxy

import (
	"container/list"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"unibus.internal/bus"
)

const (
	// maxPendingLogins limits the connections that are not logged in yet. The account's limits bound the others.
	maxPendingLogins = 1024
	// stopTimeout is how long a stop waits for programs that go on sending.
	stopTimeout = 5 * time.Second
	// acceptInterval is the pause after a failed accept, as when the process has too many open files.
	acceptInterval = 100 * time.Millisecond
	// checkName is the name of the connections with which the proxy is checked.
	checkName = "unibusctl proxy check"
)

// Proxy is an open port for programs.
type Proxy struct {
	listener Listener
	login    Login
	log      *limitedLog
	port     net.Listener
	nodes    *nodePicker
	buffers  *sync.Pool
	pending  pendingLogins
}

// Listen checks the settings and their files, and opens the port. It needs no node. The caller must call Serve.
func Listen(ctx context.Context, listener Listener, login Login, log Log) (*Proxy, error) {
	if err := listener.Validate(); err != nil {
		return nil, err
	}
	if _, err := listener.loadTLS(); err != nil {
		return nil, err
	}
	if _, err := login.load(); err != nil {
		return nil, err
	}
	port, err := new(net.ListenConfig).Listen(ctx, listener.network(), listener.Address.String())
	if err != nil {
		return nil, bus.E(bus.Conflict, "%w", err).WithHint("stop the nats-server or proxy that has this port, or choose another with --listen")
	}
	return &Proxy{
		listener: listener,
		login:    login,
		log:      &limitedLog{Log: log},
		port:     port,
		nodes:    newNodePicker(),
		buffers:  newBufferPool(),
	}, nil
}

// Address returns the address of the port.
func (p *Proxy) Address() netip.AddrPort { return addressOf(p.port.Addr()) }

// URL returns the address in the form that libraries take.
func (p *Proxy) URL() string {
	if p.listener.hasTLS() {
		return "tls://" + p.Address().String()
	}
	return "nats://" + p.Address().String()
}

// Serve serves programs until ctx ends. It then closes the port, passes on what they have sent, and closes their connections.
func (p *Proxy) Serve(ctx context.Context) {
	p.log.WarnAlways("%s acts as the proxy's user in account %s, with any password or none.", p.listener.describeClients(), p.login.Account)
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady)
	context.AfterFunc(ctx, func() { _ = p.port.Close() })
	serving, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	var group sync.WaitGroup
	group.Go(func() { p.tryLogin(ctx) })
	for {
		socket, err := p.port.Accept()
		if errors.Is(err, net.ErrClosed) {
			break
		}
		if err != nil {
			p.log.warn(listenerErrors, "cannot accept a connection: %v", err)
			<-time.After(acceptInterval)
			continue
		}
		group.Go(func() { p.serveSession(serving, &session{proxy: p, socket: socket, stopping: ctx}) })
	}
	defer time.AfterFunc(stopTimeout, abort).Stop()
	group.Wait()
}

func (p *Proxy) serveSession(ctx context.Context, s *session) {
	defer s.closeProgram()
	opening, cancel := context.WithCancel(ctx)
	place, isFull := p.pending.add(cancel)
	if isFull {
		p.log.warn(listenerErrors, "%d connections wait for their login, so the oldest are closed", maxPendingLogins)
	}
	isOpen := s.open(opening)
	p.pending.remove(place)
	cancel()
	if isOpen {
		s.run(ctx)
	}
}

func (p *Proxy) reachNode(ctx context.Context) (credential, *nodeConn, error) {
	c, err := p.login.load()
	if err != nil {
		return c, nil, err
	}
	node, err := p.nodes.connect(ctx, c)
	return c, node, err
}

// tryLogin tells the operator whether the login works, before a program needs it.
func (p *Proxy) tryLogin(ctx context.Context) {
	c, node, err := p.reachNode(ctx)
	if err == nil {
		node, err = p.nodes.logIn(ctx, node, c, programOptions{Name: checkName})
	}
	if err == nil {
		node.close()
	}
	if ctx.Err() == nil {
		p.log.reportLogin(node, err)
	}
}

// pendingLogins bounds the connections that are not logged in. A new one displaces the oldest, so that silent connections cannot
// keep programs out.
type pendingLogins struct {
	mu      sync.Mutex
	cancels list.List // of context.CancelFunc
}

func (p *pendingLogins) add(cancel context.CancelFunc) (place *list.Element, isFull bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	isFull = p.cancels.Len() == maxPendingLogins
	if isFull {
		cancelOldest, _ := p.cancels.Remove(p.cancels.Front()).(context.CancelFunc)
		cancelOldest()
	}
	return p.cancels.PushBack(cancel), isFull
}

func (p *pendingLogins) remove(place *list.Element) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cancels.Remove(place)
}
