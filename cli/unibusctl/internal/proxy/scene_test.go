package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// scene is a proxy with two nodes, on pipes and a fake clock. Programs begin on n1.
type scene struct {
	*Proxy
	t           *testing.T
	lines       recorder
	stopping    context.Context
	stop        func()
	certificate tls.Certificate

	mu     sync.Mutex
	faults faults
	links  []*peer // the nodes' ends of admitted connections
}

// faults say how the nodes of a scene behave.
type faults struct {
	withoutPong     string // names of nodes
	withoutGreeting string
	login           string // closed, refused, or the account to which it leads
}

func runScene(t *testing.T, name string, play func(*scene)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &scene{t: t}
			var ca string
			s.certificate, ca = newCertificate(t)
			s.stopping, s.stop = context.WithCancel(t.Context())
			login := Login{Account: "shop", CredentialFile: writeCredential(t, "n1:1", ca), URLs: []string{"n1:1", "n2:1"}}
			s.Proxy = newProxy(Listener{}, login, Options{PingMax: DefaultPingMax}, &s.lines)
			s.nodes.dial = s.dial
			s.nodes.readName = func(context.Context, string) string {
				if strings.Contains(s.currentFaults().withoutGreeting, "n1") {
					return ""
				}
				return "n1"
			}
			s.nodes.avoid("n2:1")
			t.Cleanup(func() { pass(time.Minute) }) // the clock stops with the test
			play(s)
		})
	})
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (s *scene) set(f faults) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults = f
}

func (s *scene) currentFaults() faults {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.faults
}

func (s *scene) lastLink() *peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.links[len(s.links)-1]
}

func (s *scene) dial(ctx context.Context, address string, c credential) (*nodeConn, error) {
	name := strings.TrimSuffix(address, ":1")
	if strings.Contains(s.currentFaults().withoutGreeting, name) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	near, far := net.Pipe()
	config := &tls.Config{Certificates: []tls.Certificate{s.certificate}, SessionTicketsDisabled: true}
	go s.serveLink(name, newPeer(s.t, far, tls.Server(far, config)))
	n := &nodeConn{address: address, socket: near, greeting: serverInfo{serverFacts: serverFacts{Name: name}, Nonce: "0123456789abcde"}}
	n.tlsConn = tls.Client(near, &tls.Config{RootCAs: c.roots, ServerName: localhostIPv4})
	n.in = newSource(n.tlsConn)
	return n, nil
}

func (s *scene) serveLink(name string, p *peer) {
	isAdmitted := false
	p.read(func(line string) (isHandled bool) {
		switch f := s.currentFaults(); {
		case line != "PING":
			return strings.HasPrefix(line, "CONNECT") || line+"\r\n" == noOpLine
		case strings.Contains(f.withoutPong, name):
		case p.isBlackholed.Load():
		case isAdmitted:
			p.pings.Add(1)
			p.outbox <- pongLine
		case f.login == "closed":
			time.AfterFunc(1600*time.Millisecond, p.close)
		case f.login == "refused":
			p.outbox <- "-ERR 'Authorization Violation'\r\n"
		default:
			isAdmitted = true
			s.mu.Lock()
			s.links = append(s.links, p)
			s.mu.Unlock()
			facts := serverFacts{Name: name, IsConnectInfo: true, Account: "APP_shop"}
			if f.login != "" {
				facts.Account = f.login
			}
			p.outbox <- pongLine + string(formatLine("INFO", facts))
		}
		return true
	})
}

// connect starts a program that sends a CONNECT and then lines.
func (s *scene) connect(lines ...string) *peer {
	return s.connectWith(func(*peer, string) bool { return false }, lines...)
}

func (s *scene) connectWith(handle func(p *peer, line string) bool, lines ...string) *peer {
	near, far := net.Pipe()
	go s.serveSession(s.t.Context(), &session{proxy: s.Proxy, socket: near, stopping: s.stopping})
	p := newPeer(s.t, far, far)
	go p.read(func(line string) bool { return handle(p, line) })
	p.send(append([]string{"CONNECT {}"}, lines...)...)
	return p
}

// peer is the end of a connection at a program or a node.
type peer struct {
	t            *testing.T
	socket, conn net.Conn
	outbox       chan string
	inbox        chan string
	pings        atomic.Int32 // answered by a node since the login
	isBlackholed atomic.Bool  // a node answers no pings on this connection
}

func newPeer(t *testing.T, socket, conn net.Conn) *peer {
	p := &peer{t: t, socket: socket, conn: conn, outbox: make(chan string, 1000), inbox: make(chan string, 1000)}
	go func() {
		for {
			select {
			case text := <-p.outbox:
				_, _ = io.WriteString(conn, text)
			case <-t.Context().Done():
				return
			}
		}
	}()
	return p
}

// read puts the lines that handle leaves into the inbox, an INFO without its argument, and at the end EOF.
func (p *peer) read(handle func(line string) bool) {
	defer p.close()
	for lines := bufio.NewScanner(p.conn); lines.Scan(); {
		switch line := lines.Text(); {
		case strings.HasPrefix(line, "INFO"):
			p.inbox <- "INFO"
		case !handle(line):
			p.inbox <- line
		}
	}
	p.inbox <- "EOF"
}

func (p *peer) close() { _ = p.socket.Close() }

func (p *peer) send(lines ...string) {
	p.outbox <- strings.Join(lines, "\r\n") + "\r\n"
	synctest.Wait()
}

// want compares all that has come since its last call.
func (p *peer) want(lines ...string) {
	p.t.Helper()
	synctest.Wait()
	var got []string
	for len(p.inbox) > 0 {
		got = append(got, <-p.inbox)
	}
	if strings.Join(got, "\r\n") != strings.Join(lines, "\r\n") {
		p.t.Fatalf("it has got %q, want %q", got, lines)
	}
}

func message(lineStart, body string) string {
	return fmt.Sprintf("%s %d\r\n%s", lineStart, len(body), body)
}
