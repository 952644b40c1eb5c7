package proxy

import (
	"container/list"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

const (
	// maxPendingLogins limits the connections that are not logged in yet. The account's limits bound the others.
	maxPendingLogins = 1024
	// stopTimeout is how long a stop waits for the nodes to take what programs have sent.
	stopTimeout = 5 * time.Second
	// acceptInterval is the pause after a failed accept, as when the process has too many open files.
	acceptInterval = 100 * time.Millisecond
	// checkName is the name of the connections with which the proxy is checked.
	checkName = "unibusctl proxy check"
)

// Options say how the proxy treats its programs.
type Options struct {
	RaisesReplicas bool // ask for RaisedReplicas where a program declares a stream with one
	NoAdvertise    bool // tell libraries no address
	PingMax        int  // how many pings a subscriber may leave without a response
}

// Proxy is the open ports for programs.
type Proxy struct {
	listener Listener
	login    Login
	options  Options
	log      *limitedLog

	ports          []net.Listener
	localhostPorts []uint16 // those that the proxy has on each address of localhost

	nodes   *nodePicker
	buffers *sync.Pool
	pending pendingLogins
	gate    gate
	brokeAt atomic.Pointer[time.Time] // when a node last ended a link without notice
}

// Listen checks the settings and their files, and opens the port. It needs no node. The caller must call Serve.
func Listen(ctx context.Context, listener Listener, login Login, options Options, log Log) (*Proxy, error) {
	if err := listener.Validate(); err != nil {
		return nil, err
	}
	if _, err := listener.loadTLS(); err != nil {
		return nil, err
	}
	if _, err := login.load(); err != nil {
		return nil, err
	}
	p := newProxy(listener, login, options, log)
	if err := p.openPorts(ctx); err != nil {
		return nil, err
	}
	return p, nil
}

func newProxy(listener Listener, login Login, options Options, log Log) *Proxy {
	return &Proxy{
		listener: listener,
		login:    login,
		options:  options,
		log:      &limitedLog{Log: log},
		nodes:    newNodePicker(),
		buffers:  newBufferPool(),
	}
}

// Address returns the address of the first port.
func (p *Proxy) Address() netip.AddrPort { return addressOf(p.ports[0].Addr()) }

// URL returns the address in the form that libraries take.
func (p *Proxy) URL() string {
	if p.listener.hasTLS() {
		return "tls://" + p.Address().String()
	}
	return "nats://" + p.Address().String()
}

// Serve serves programs until ctx ends. It then closes the port, passes on what they have sent, and closes their connections.
func (p *Proxy) Serve(ctx context.Context) {
	p.log.WarnAlways("%s acts as the proxy's user in account %s, with any password or none, because the proxy doesn't check passwords.",
		p.listener.describeClients(), p.login.Account)
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady)
	serving, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	var group sync.WaitGroup
	group.Go(func() { _ = p.tryLogin(ctx) })
	for _, port := range p.ports {
		group.Go(func() {
			for socket := p.accept(port); socket != nil; socket = p.accept(port) {
				s := &session{proxy: p, socket: socket, stopping: ctx}
				group.Go(func() { p.serveSession(serving, s) })
			}
		})
	}
	<-ctx.Done()
	p.closePorts()
	defer time.AfterFunc(stopTimeout, abort).Stop()
	group.Wait()
}

// accept returns nil once the port is closed.
func (p *Proxy) accept(port net.Listener) net.Conn {
	for {
		socket, err := port.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) {
			return socket
		}
		p.log.warn(listenerErrors, "cannot accept a connection: %v", err)
		<-time.After(acceptInterval)
	}
}

func (p *Proxy) serveSession(ctx context.Context, s *session) {
	defer s.closeProgram()
	defer context.AfterFunc(s.stopping, s.announceStop)()
	opening, cancel := context.WithCancel(ctx)
	place, isFull := p.pending.add(cancel)
	if isFull {
		p.log.warn(listenerErrors, "%d connections are waiting to log in, so the proxy is closing the oldest ones", maxPendingLogins)
	}
	node := s.open(opening)
	p.pending.remove(place)
	cancel()
	if node != nil {
		s.run(ctx, node)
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

// logIn logs in at any node.
func (p *Proxy) logIn(ctx context.Context, options programOptions) (*nodeConn, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	c, node, err := p.reachNode(ctx)
	if err == nil {
		return p.logInAt(ctx, node, c, options)
	}
	if !errors.Is(ctx.Err(), context.Canceled) {
		p.log.reportLogin(nil, err)
	}
	return nil, err
}

// logInAt begins with node, and tells the log and the gate of the result.
func (p *Proxy) logInAt(ctx context.Context, node *nodeConn, c credential, options programOptions) (*nodeConn, error) {
	node, err := p.nodes.logIn(ctx, node, c, options)
	if !errors.Is(ctx.Err(), context.Canceled) {
		p.gate.hasFailed.Store(err != nil)
		p.log.reportLogin(node, err)
	}
	return node, err
}

// tryLogin finds out whether the login works, before a program relies on it.
func (p *Proxy) tryLogin(ctx context.Context) error {
	node, err := p.logIn(ctx, programOptions{Name: checkName})
	if err == nil {
		node.close()
	}
	return err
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
