package programs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// returnTimeout is how long a program has to come back. nats.js alone waits 20 s for a server that does not respond.
const returnTimeout = 90 * time.Second

// site is three servers, of unibus or bare, and the echo programs that use them.
type site struct {
	*cluster.Cluster
	t        *testing.T
	name     string
	password string
	echoes   []*echo

	mu    sync.Mutex
	probe *nats.Conn // sends the requests; see connectProbe
}

// echo is one echo program at a site. Its subject is its name.
type echo struct {
	name    string
	program program
	*process
}

func (a *account) site() *site {
	return &site{Cluster: a.Cluster, t: a.t, name: "unibus", password: a.token}
}

// bareConfiguration has the defaults of nats-server, apart from TLS and static users.
const bareConfiguration = `listen: %q
http: %q
tls { cert_file: %q, key_file: %q }
cluster { name: bare, listen: %q, routes: [%s] }
accounts {
  SYS { users: [ { nkey: %s } ] }
  %s { users: [ { user: app, password: %q }, { nkey: %s } ] }
}
system_account: SYS
`

// startBareSite starts three nats-servers without services, whose static users have the credentials of the account.
func (a *account) startBareSite() *site {
	a.t.Helper()
	configure := func(l *cluster.Layout) error {
		var routes []string
		for _, ports := range l.Ports {
			routes = append(routes, fmt.Sprintf("%q", "nats://"+cluster.Loopback(ports.Route)))
		}
		for i, ports := range l.Ports {
			pair := filepath.Join(l.PKI(), l.Node(i+1), "server")
			text := fmt.Appendf(nil, bareConfiguration,
				cluster.Loopback(ports.NATS), cluster.Loopback(ports.Monitor), pair+".crt", pair+".key",
				cluster.Loopback(ports.Route), strings.Join(routes, ", "),
				team.PublicKey(a.t, l.Seed("sys")), accountName.NATSAccount(), a.token, a.machine.Key().NKey())
			if err := cluster.WriteFile(filepath.Join(l.Etc(i+1), "nats", "nats-server.conf"), text, 0o600); err != nil {
				return err
			}
		}
		return nil
	}
	return &site{Cluster: cluster.Start(a.t, cluster.Options{Edit: configure}), t: a.t, name: "bare NATS", password: a.token}
}

// passwordVariables returns the variables with which an echo program sends the token as its password.
func (a *account) passwordVariables() []string { return []string{"NATS_PASSWORD=" + a.token} }

// nkeyVariables returns the variables with which an echo program logs in with the bare nkey.
func (a *account) nkeyVariables() []string {
	a.t.Helper()
	seed, err := a.machine.Pair.Seed()
	a.must(err)
	file := filepath.Join(a.t.TempDir(), "app.nk")
	a.must(os.WriteFile(file, seed, 0o600)) // without a line feed, as from identity new: nats.js refuses one
	return []string{"NATS_NKEY=" + file, "NATS_NKEY_PUBLIC=" + a.machine.Key().NKey()}
}

// add adds a program that knows all three servers. startEchoes starts it.
func (s *site) add(name string, p program) {
	p = p.with("NATS_URL="+s.URLs(s.NATSURL), "NATS_CA="+s.CA())
	s.echoes = append(s.echoes, &echo{name: name, program: p})
}

// startEchoes starts each program that does not run, and waits until all respond. A library does not repeat its first login, for
// which a busy machine can be too slow, so a program that ends is started again.
func (s *site) startEchoes() {
	s.t.Helper()
	for _, e := range s.echoes {
		cluster.WaitFor(s.t, returnTimeout, e.name+" to respond on "+s.name, func() error {
			if e.process == nil || e.hasEnded() {
				defer func() { e.process = e.program.start(e.name) }()
			}
			return s.request(e)
		})
	}
}

// request returns nil if a message makes the round trip through a program.
func (s *site) request(e *echo) error {
	if e.process == nil {
		return errors.New(e.name + " was not started")
	}
	probe, err := s.connectProbe()
	if err != nil {
		return fmt.Errorf("the test cannot log in: %w", err)
	}
	text := nats.NewInbox()
	response, err := probe.Request(e.name, []byte(text), 5*time.Second)
	if err != nil {
		return fmt.Errorf("%s: %w; it has printed:\n%s", e.name, err, e.lastLines(12))
	}
	if string(response.Data) != text {
		return fmt.Errorf("%s has responded with %q to %q", e.name, response.Data, text)
	}
	return nil
}

func (s *site) requestAll() error {
	for _, e := range s.echoes {
		if err := s.request(e); err != nil {
			return err
		}
	}
	return nil
}

// connectProbe returns the test's own connection. It replaces one that has ended, so that it does not depend on the reconnects
// that it judges.
func (s *site) connectProbe() (*nats.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.probe != nil && !s.probe.IsClosed() {
		return s.probe, nil
	}
	probe, err := nats.Connect(s.URLs(s.NATSURL), nats.RootCAs(s.CA()), nats.UserInfo("app", s.password), nats.NoReconnect())
	if err != nil {
		return nil, err
	}
	s.t.Cleanup(probe.Close)
	s.probe = probe
	return probe, nil
}

// outcome is what has become of a program after an event.
type outcome struct {
	isBack bool
	after  time.Duration
	err    error // why it is not back
}

func (o outcome) String() string {
	if o.isBack {
		return "back after " + o.after.Round(time.Second).String()
	}
	return "NOT BACK"
}

// waitForOutcomes waits until each program has responded or ended, and returns the outcomes by name. It stops a program that does
// neither in time.
func (s *site) waitForOutcomes() map[string]outcome {
	ctx, cancel := context.WithTimeout(s.t.Context(), returnTimeout)
	defer cancel()
	began := time.Now()
	found := make([]outcome, len(s.echoes))
	var group sync.WaitGroup
	for i, e := range s.echoes {
		group.Go(func() {
			err := cluster.Poll(ctx, func(context.Context) error {
				if e.hasEnded() {
					return nil
				}
				return s.request(e)
			})
			if e.hasEnded() {
				err = errors.New("it has ended:\n" + e.lastLines(12))
			}
			if err != nil {
				e.stop()
			}
			found[i] = outcome{isBack: err == nil, after: time.Since(began), err: err}
		})
	}
	group.Wait()
	outcomes := map[string]outcome{}
	for i, e := range s.echoes {
		outcomes[e.name] = found[i]
	}
	return outcomes
}

// countReconnects returns how often each program has reconnected.
func (s *site) countReconnects() []int {
	counts := make([]int, len(s.echoes))
	for i, e := range s.echoes {
		counts[i] = strings.Count(e.output(), "reconnected\n")
	}
	return counts
}

// listConnections returns the IDs of the account's connections to a node.
func (s *site) listConnections(node int) (ids []uint64) {
	s.t.Helper()
	body, err := s.Monitor(s.t.Context(), node, "/connz?acc="+accountName.NATSAccount())
	var connz struct{ Connections []struct{ CID uint64 } }
	if err == nil {
		err = json.Unmarshal(body, &connz)
	}
	if err != nil {
		s.t.Fatalf("the connections of %s on %s: %v", s.Node(node), s.name, err)
	}
	for _, c := range connz.Connections {
		ids = append(ids, c.CID)
	}
	return ids
}

// dialSystem logs in to a node's system account, which needs no auth service.
func (s *site) dialSystem(node int) (*nats.Conn, error) {
	key, err := nats.NkeyOptionFromSeed(s.Seed("sys"))
	if err != nil {
		return nil, err
	}
	return s.Dial(node, key, nats.NoReconnect())
}

// dropConnections closes the account's connections to a node without an error, as a network failure does, and
// returns their number.
func (s *site) dropConnections(node int) int {
	s.t.Helper()
	ids := s.listConnections(node)
	if len(ids) == 0 {
		return 0
	}
	nc, err := s.dialSystem(node)
	if err != nil {
		s.t.Fatalf("log in to the system account of %s on %s: %v", s.Node(node), s.name, err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(s.t.Context(), cluster.Patience)
	defer cancel()
	for _, id := range ids {
		if got := sys.Kick(ctx, nc, nc.ConnectedServerId(), id); !got.IsConfirmed() {
			s.t.Fatalf("close a connection of %s on %s: %s", s.Node(node), s.name, got)
		}
	}
	return len(ids)
}

// gatherAt moves all connections to one node, the probe's too. Libraries choose their server at random, and so an event on one
// node would miss most of them.
func (s *site) gatherAt(node int) {
	s.t.Helper()
	others := slices.DeleteFunc(s.Nodes(), func(i int) bool { return i == node })
	cluster.WaitFor(s.t, 2*returnTimeout, "all programs to use "+s.Node(node)+" of "+s.name, func() error {
		if err := s.requestAll(); err != nil {
			return err
		}
		if dropped := s.dropConnections(others[0]) + s.dropConnections(others[1]); dropped > 0 {
			return fmt.Errorf("%d connections were elsewhere", dropped)
		}
		return s.requestAll()
	})
}
