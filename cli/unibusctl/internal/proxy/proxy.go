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
	// maxPendingLogins limits the connections that haven't logged in yet. The account's limits apply to the others.
	maxPendingLogins = 1024
	// stopTimeout is how long a stopping proxy waits for the nodes to receive what clients have sent.
	stopTimeout = 5 * time.Second
	// acceptInterval is the pause after a failed accept, as when the process has too many open files.
	acceptInterval = 100 * time.Millisecond
	// checkName is the client name of the connections that test the proxy's login.
	checkName = "unibusctl proxy check"
)

// Options control how the proxy treats its clients.
type Options struct {
	RaisesReplicas bool // ask for RaisedReplicas when a client declares a stream with one replica
	NoAdvertise    bool // don't advertise any addresses to clients
	PingMax        int  // how many pings a subscriber may leave without a response
}

// Proxy accepts plain NATS connections on its ports, and forwards each to a unibus node.
type Proxy struct {
	listener Listener
	login    Login
	options  Options
	log      *limitedLog

	ports          []net.Listener
	localhostPorts []uint16 // the ports that the proxy listens on at every address of localhost

	nodes         *nodePicker
	buffers       *sync.Pool
	pending       pendingLogins
	gate          loginGate
	lastLinkBreak atomic.Pointer[time.Time] // when a node last dropped a connection without warning
}

// Listen validates the settings and the files that they name, and opens the proxy's ports. It doesn't contact any node.
// The caller must then call Serve.
func Listen(ctx context.Context, listener Listener, login Login, options Options, log Log) (*Proxy, error) {
	if err := listener.Validate(); err != nil {
		return nil, err
	}

	// These files are read again for each connection. Load them here only to report errors early.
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

// URL returns the first port's address as a NATS URL.
func (p *Proxy) URL() string {
	if p.listener.hasTLS() {
		return "tls://" + p.Address().String()
	}
	return "nats://" + p.Address().String()
}

// Serve accepts and forwards client connections until ctx is canceled. It then closes the ports, allows up to
// stopTimeout for forwarding what clients have already sent, and closes their connections.
func (p *Proxy) Serve(ctx context.Context) {
	p.log.WarnAlways("%s acts as the proxy's user in account %s, with any password or none, because the proxy doesn't check passwords.",
		p.listener.describeClients(), p.login.Account)
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady) // fails harmlessly without systemd

	// Sessions outlive ctx, so that they can finish forwarding.
	sessionCtx, abortSessions := context.WithCancel(context.WithoutCancel(ctx))
	defer abortSessions()

	var group sync.WaitGroup
	group.Go(func() { _ = p.tryLogin(ctx) }) // test the login once at the start; tryLogin logs the result
	for _, port := range p.ports {
		group.Go(func() {
			for socket := p.accept(port); socket != nil; socket = p.accept(port) {
				s := &session{proxy: p, socket: socket, stopping: ctx}
				group.Go(func() { p.serveSession(sessionCtx, s) })
			}
		})
	}

	<-ctx.Done()
	p.closePorts()
	defer time.AfterFunc(stopTimeout, abortSessions).Stop()
	group.Wait()
}

// accept returns the next connection on port, retrying after errors. It returns nil once the port is closed.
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

// serveSession logs in on behalf of one client, and then relays its traffic until the session ends.
func (p *Proxy) serveSession(ctx context.Context, s *session) {
	defer s.closeClient()
	defer context.AfterFunc(s.stopping, s.announceStop)()

	// Count the connection as pending during the login, so that it can be evicted if too many are waiting.
	loginCtx, cancel := context.WithCancel(ctx)
	pendingEntry, isFull := p.pending.add(cancel)
	if isFull {
		p.log.warn(listenerErrors, "%d connections are waiting to log in, so the proxy is closing the oldest ones", maxPendingLogins)
	}
	node := s.open(loginCtx)
	p.pending.remove(pendingEntry)
	cancel()

	if node != nil {
		s.run(ctx, node)
	}
}

// connectToNode reads the current credential, and opens a TLS connection to a node without logging in.
func (p *Proxy) connectToNode(ctx context.Context) (credential, *nodeConn, error) {
	cred, err := p.login.load()
	if err != nil {
		return cred, nil, err
	}
	node, err := p.nodes.connect(ctx, cred)
	return cred, node, err
}

// logIn opens a connection to any node, and logs in with the given client options. It logs the outcome, unless ctx was
// canceled.
func (p *Proxy) logIn(ctx context.Context, options clientOptions) (*nodeConn, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()

	cred, node, err := p.connectToNode(ctx)
	if err == nil {
		return p.logInAt(ctx, node, cred, options)
	}

	if !errors.Is(ctx.Err(), context.Canceled) {
		p.log.reportLogin(nil, err)
	}
	return nil, err
}

// logInAt logs in on the given connection, or on another node if that one can't complete the login. It logs the
// outcome, and records it so that new clients are held back after a failure.
func (p *Proxy) logInAt(ctx context.Context, node *nodeConn, cred credential, options clientOptions) (*nodeConn, error) {
	node, err := p.nodes.logIn(ctx, node, cred, options)
	if !errors.Is(ctx.Err(), context.Canceled) {
		p.gate.lastLoginFailed.Store(err != nil)
		p.log.reportLogin(node, err)
	}
	return node, err
}

// tryLogin tests whether the login works, before a client relies on it.
func (p *Proxy) tryLogin(ctx context.Context) error {
	node, err := p.logIn(ctx, clientOptions{Name: checkName})
	if err == nil {
		node.close()
	}
	return err
}

// pendingLogins limits the connections that haven't logged in yet. A new connection evicts the oldest, so that idle
// connections can't lock clients out.
type pendingLogins struct {
	mu      sync.Mutex
	cancels list.List // of context.CancelFunc
}

// add registers a pending login by its cancel function, and returns the entry to pass to remove. If the list is full,
// it first cancels the oldest login, and reports that with isFull.
func (p *pendingLogins) add(cancel context.CancelFunc) (entry *list.Element, isFull bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	isFull = p.cancels.Len() == maxPendingLogins
	if isFull {
		cancelOldest, _ := p.cancels.Remove(p.cancels.Front()).(context.CancelFunc)
		cancelOldest()
	}
	return p.cancels.PushBack(cancel), isFull
}

func (p *pendingLogins) remove(entry *list.Element) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cancels.Remove(entry)
}
