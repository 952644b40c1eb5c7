package network

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

const allowedOrigin = "https://app.example"

// The API port carries NATS over WebSocket, for users only, with the rights of the NATS port and the limits of the API.
func TestWebSocket(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Env: map[cluster.Service]map[string]string{cluster.Membership: {
		"UNIBUS_BROWSER_ORIGINS": "https://App.example:443/", "UNIBUS_TRUSTED_PROXIES": "127.0.0.1", "UNIBUS_DRAIN_DELAY": "2s",
	}}})
	for _, s := range []struct {
		name string
		test func(world, *testing.T)
	}{
		{"stock client", world.testStockClient},
		{"only users", world.testOnlyUsers},
		{"origins", world.testOrigins},
		{"bad logins", world.testBadLogins},
		{"flood", world.testFlood},
		{"revoke", world.testRevoke},
		{"doctor", world.testDoctor},
		{"node faults", world.testNodeFaults},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(w.in(t), t) })
	}
}

// rawSocket is a WebSocket to a node, after its INFO.
type rawSocket struct {
	net.Conn
	in   *bufio.Reader
	info map[string]any
}

// openSocket returns the status of the handshake, and the socket if that is 101.
func (w world) openSocket(i int, header http.Header) (*rawSocket, int, error) {
	ctx := w.T.Context()
	ws, resp, err := websocket.Dial(ctx, w.webSocketURL(i), &websocket.DialOptions{ //nolint:bodyclose // the library closes it
		HTTPClient: &http.Client{Transport: &http.Transport{TLSClientConfig: w.TLSConfig.Clone(), DisableKeepAlives: true}}, HTTPHeader: header,
	})
	if resp == nil {
		return nil, 0, err
	}
	if err != nil {
		return nil, resp.StatusCode, err
	}
	w.T.Cleanup(func() { _ = ws.CloseNow() })
	s := &rawSocket{Conn: websocket.NetConn(ctx, ws, websocket.MessageBinary)}
	s.in = bufio.NewReader(s)
	_ = s.SetDeadline(time.Now().Add(20 * time.Second))
	line, err := s.in.ReadString('\n')
	if err == nil {
		err = json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &s.info)
	}
	return s, resp.StatusCode, err
}

func (w world) mustOpenSocket(i int) (s *rawSocket) {
	w.T.Helper()
	cluster.WaitReady(w.T, patience, "a WebSocket", func() (err error) {
		s, _, err = w.openSocket(i, nil)
		return err
	})
	return s
}

func (s *rawSocket) connectLine(key nkeys.KeyPair) string {
	fields := wire.AuthFields(key, s.info["nonce"].(string))
	fields["verbose"], fields["protocol"] = false, 1
	data, _ := json.Marshal(fields)
	return "CONNECT " + string(data) + "\r\n"
}

// exchange sends text and a PING, and returns what arrives until the PONG, or until the connection ends.
func (s *rawSocket) exchange(text string) (received string, open bool) {
	_, _ = io.WriteString(s, text+"PING\r\n")
	for {
		line, err := s.in.ReadString('\n')
		if received += line; err != nil || line == "PONG\r\n" {
			return received, err == nil
		}
	}
}

func (w world) refused(reason string) float64 {
	return w.Metric(cluster.Membership, fmt.Sprintf("unibus_websocket_refused_total{reason=%q}", reason))
}

func (w world) connectStock(i int, p *team.Person, more ...nats.Option) (nc *nats.Conn) {
	w.T.Helper()
	cluster.WaitFor(w.T, patience, "nats.go to connect over WebSocket", func() (err error) {
		nc, err = nats.Connect(w.webSocketURL(i), append(p.Options(w.CA()), more...)...)
		return err
	})
	w.T.Cleanup(nc.Close)
	return nc
}

// Messages arrive unchanged, also large ones and those that look like the protocol. Admins see the client's address.
func (w world) testStockClient(t *testing.T) {
	ann := w.addWriter("ann")
	nc := w.connectStock(1, ann, nats.Name("stock"), nats.WebSocketConnectionHeaders(http.Header{"X-Forwarded-For": {"192.0.2.7"}}))
	sub, err := nc.SubscribeSync(protocol.RoomSubscribe("chat"))
	if err != nil {
		t.Fatal(err)
	}
	for _, payload := range [][]byte{
		nil, []byte("\r\nINFO {\"connect_urls\":[\"x:1\"]}\r\nCONNECT {}\r\n"), bytes.Repeat([]byte("INFO {}\r\n"), 100_000),
	} {
		for _, header := range []nats.Header{nil, {"Note": {"a b"}}} {
			if err := nc.PublishMsg(&nats.Msg{Subject: protocol.RoomSubject("chat", ann.Key(), "t"), Header: header, Data: payload}); err != nil {
				t.Fatal(err)
			}
			if m, err := sub.NextMsg(patience); err != nil || !bytes.Equal(m.Data, payload) || m.Header.Get("Note") != header.Get("Note") {
				t.Fatalf("a message of %d bytes does not arrive as it was sent: %v", len(payload), err)
			}
		}
	}
	if list := w.admin("conn", "list", "--user", "ann", "--json"); !strings.Contains(list, "[wss 192.0.2.7] stock") {
		t.Errorf("conn list does not show the client's address: %s", list)
	}
	s := w.mustOpenSocket(1)
	first, _ := s.exchange(s.connectLine(ann.Pair))
	later, _ := s.exchange("SUB room.foreign.> 1\r\n")
	if all := fmt.Sprint(s.info, first, later); !strings.Contains(later, "INFO ") || strings.Contains(all, "connect_urls") ||
		strings.Contains(all, "tls_required") {
		t.Errorf("INFO names NATS ports or demands TLS, or there is no second one: %s", all)
	}
	if !strings.Contains(later, "Permissions Violation") {
		t.Errorf("a subscription to a foreign room: %s", later)
	}
}

// The keys of operators work on the NATS port, which a firewall can protect, but not on the API port.
func (w world) testOnlyUsers(t *testing.T) {
	ops := team.ReadKeyPair(t, w.Seed("ops"))
	s := w.mustOpenSocket(1)
	if got, open := s.exchange(s.connectLine(ops)); open || got != "-ERR 'Authorization Violation'\r\n" {
		t.Errorf("the ops key logs in over WebSocket: %q", got)
	}
	s = w.mustOpenSocket(1)
	if got, open := s.exchange(s.connectLine(w.Admin.Pair)); !open {
		t.Fatalf("a user is refused: %q", got)
	}
	if got, open := s.exchange(s.connectLine(ops)); open {
		t.Errorf("a user logs in again, with the ops key: %q", got)
	}
	s = w.mustOpenSocket(1)
	if got, open := s.exchange(s.connectLine(team.NewPerson(t, "stranger").Pair)); open || got != "-ERR 'Authorization Violation'\r\n" {
		t.Errorf("an unknown key: %q", got)
	}
	resp, err := w.HTTP.Get(w.APIURL(1) + "/v1/me")
	if err != nil {
		t.Fatal(err)
	}
	if _ = resp.Body.Close(); resp.Header.Get(protocol.NodesHeader) != "" {
		t.Errorf("an unauthenticated caller learns the addresses of the nodes: %s", resp.Header.Get(protocol.NodesHeader))
	}
}

// Only pages of the listed origins may open a WebSocket or use a read token.
func (w world) testOrigins(t *testing.T) {
	for origin, allowed := range map[string]bool{
		allowedOrigin: true, "http://app.example": false, allowedOrigin + ".evil.test": false, "null": false, w.APIURL(1): false,
	} {
		if _, status, _ := w.openSocket(1, http.Header{"Origin": {origin}}); status != map[bool]int{true: 101, false: 403}[allowed] {
			t.Errorf("a WebSocket from a page of %s: status %d", origin, status)
		}
		for method, want := range map[string]int{http.MethodOptions: map[bool]int{true: 204, false: 403}[allowed], http.MethodGet: 404} {
			req, _ := http.NewRequestWithContext(t.Context(), method, w.APIURL(1)+"/read", nil)
			req.Header = http.Header{"Origin": {origin}, "Access-Control-Request-Method": {"GET"}}
			resp, err := w.HTTP.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			if got := resp.Header.Get("Access-Control-Allow-Origin"); resp.StatusCode != want || got != map[bool]string{true: origin}[allowed] {
				t.Errorf("%s /read from a page of %s: status %d, allowed for %q", method, origin, resp.StatusCode, got)
			}
		}
	}
}

// Connections that do not log in are closed, for the right reason.
func (w world) testBadLogins(t *testing.T) {
	for _, c := range []struct{ reason, text string }{
		{"size", "CONNECT " + strings.Repeat(" ", 1<<20)},
		{"protocol", "SUB > 1\r\n"},
		{"login", "CONNECT {\"user\":\"a\",\"pass\":\"b\"}\r\n"},
		{"timeout", "CONNECT {"},
	} {
		before, s, began := w.refused(c.reason), w.mustOpenSocket(2), time.Now()
		_, _ = io.WriteString(s, c.text)
		if _, err := io.ReadAll(s); errors.Is(err, context.Canceled) {
			t.Errorf("a connection is not closed for the reason %s: %v", c.reason, err)
		}
		t.Logf("%s: closed after %s", c.reason, time.Since(began).Round(time.Millisecond))
		// The bridge may close the connection before it counts the refusal.
		cluster.WaitFor(t, patience, "a refusal for the reason "+c.reason, func() error {
			if w.refused(c.reason) == before {
				return errors.New("none is counted")
			}
			return nil
		})
	}
}

// One address that opens many connections displaces only its own, and cannot fill the memory.
func (w world) testFlood(t *testing.T) {
	const limit = 256
	attempts := 400
	if cluster.Full {
		attempts = 4000
	}
	memory := func() int64 {
		kib, err := cluster.ProcessMemoryKiB(w.PID(3, cluster.Membership), "VmHWM")
		if err != nil {
			t.Fatal(err)
		}
		return kib >> 10
	}
	before, connected := memory(), w.connectStock(3, w.Admin, nats.NoReconnect())
	var flood sync.WaitGroup
	for range 16 {
		flood.Go(func() {
			for range attempts / 16 {
				if s, _, err := w.openSocket(3, http.Header{"X-Forwarded-For": {"192.0.2.66"}}); err == nil {
					_, _ = io.WriteString(s, "CONNECT "+strings.Repeat(" ", 8000))
				}
			}
		})
	}
	flood.Wait()
	waiting := w.Metric(cluster.Membership, "unibus_websocket_logins")
	s, _, err := w.openSocket(3, nil)
	if err != nil {
		t.Fatalf("another address is refused during a flood: %v", err)
	}
	if got, open := s.exchange(s.connectLine(w.Admin.Pair)); !open || connected.Flush() != nil {
		t.Errorf("users are refused or closed during a flood: %q, %v", got, connected.LastError())
	}
	grown := memory() - before
	t.Logf("%d attempts: %g wait, %g evicted, %g refused; the peak memory has grown by %d MiB", attempts, waiting,
		w.refused("evicted"), w.refused("full"), grown)
	if waiting > limit || grown > 128 {
		t.Errorf("%g connections wait for their login, and the memory has grown by %d MiB", waiting, grown)
	}
}

func (w world) connectSDK(p *team.Person, urls string) *sdk.Conn {
	return w.Connect(w.T, p, func(cfg *sdk.DialConfig) { cfg.URLs = strings.Split(urls, ",") })
}

func waitForStatus(t testing.TB, conn *sdk.Conn, want sdk.Status) {
	t.Helper()
	cluster.WaitFor(t, patience, "the status "+string(want), func() error {
		if got := conn.Status(); got != want {
			return fmt.Errorf("it is %s", got)
		}
		return nil
	})
}

// A suspension and a revoke reach a connection over WebSocket as any other.
func (w world) testRevoke(t *testing.T) {
	bob := w.addWriter("bob")
	conn := w.connectSDK(bob, w.URLs(w.webSocketURL))
	w.admin("user", "suspend", "bob")
	waitForStatus(t, conn, sdk.Suspended)
	w.admin("user", "resume", "bob")
	waitForStatus(t, conn, sdk.Connected)
	s := w.mustOpenSocket(1)
	if got, open := s.exchange(s.connectLine(bob.Pair)); !open {
		t.Fatal(got)
	}
	w.admin("user", "revoke", "bob")
	if got, open := s.exchange(""); open {
		t.Errorf("the WebSocket of a revoked user is open: %q", got)
	}
	waitForStatus(t, conn, sdk.Revoked)
}

// doctor probes each node's WebSocket. It and cluster gate find the inventory by UNIBUS_INVENTORY.
func (w world) testDoctor(t *testing.T) {
	cluster.WaitFor(t, patience, "doctor to check WebSocket and the routes", func() error {
		r := w.CLI("doctor")
		if out := strings.Join(strings.Fields(r.Stdout), " "); strings.Count(out, " websocket a member has") != 3 ||
			!strings.Contains(out, "OK n1 route.tls") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	elsewhere := map[string]string{"UNIBUS_INVENTORY": filepath.Join(w.Dir, "elsewhere.env")}
	if r := w.CLIEnvironment(elsewhere, nil, "cluster", "gate"); r.Code == 0 || !strings.Contains(r.Stderr, "elsewhere.env") {
		t.Errorf("cluster gate ignores UNIBUS_INVENTORY: %+v", r)
	}
}

// A client over WebSocket leaves a node that stops without losing its connection, and survives a dead and a frozen one.
func (w world) testNodeFaults(t *testing.T) {
	var statuses, received cluster.Buffer
	conn := w.Connect(t, w.addWriter("cleo"), func(cfg *sdk.DialConfig) {
		cfg.URLs = strings.Split(w.URLs(w.webSocketURL), ",")
		cfg.OnStatus = func(s sdk.Status) { fmt.Fprintln(&statuses, s) }
	})
	room, err := conn.Room(timeout(t), "kept")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := room.Subscribe(t.Context(), sdk.SubscribeOptions{}, func(m sdk.Message) { fmt.Fprintf(&received, "%s\n", m.Data) }); err != nil {
		t.Fatal(err)
	}
	node := func() (i int) {
		waitForStatus(t, conn, sdk.Connected)
		name, overWebSocket := conn.Server()
		if _, err := fmt.Sscanf(name, "n%d", &i); err != nil || !overWebSocket {
			t.Fatalf("connected to %q, over WebSocket: %t", name, overWebSocket)
		}
		return i
	}
	deliver := func(text string) {
		began := time.Now()
		if _, err := room.Publish(timeout(t), "t", []byte(text)); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		waitForDelivery(t, &received, text, func(string) {})
		t.Logf("%s: delivered after %s", text, time.Since(began).Round(time.Millisecond))
	}
	deliver("healthy")
	restarts := 1
	if cluster.Full {
		restarts = 3
	}
	for n := range restarts {
		i := node()
		w.Term(i, cluster.Membership)
		if strings.Contains(statuses.String(), string(sdk.Disconnected)) {
			t.Errorf("the client has not left a draining node in time: %s", statuses.String())
		}
		deliver(fmt.Sprint("restart ", n))
		w.StartNode(i)
		w.WaitHealthy(patience)
	}
	if cluster.Full { // as on the NATS port, this takes a quarter of a minute
		i := node()
		w.Pause(i)
		deliver("frozen node")
		w.Resume(i)
		w.WaitHealthy(patience)
	}
	w.Kill(node())
	deliver("dead node")
}
