package accounts

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// These publishers read nothing but the greeting, as those in PHP.
const (
	quietConnect = "CONNECT {\"verbose\":false}\r\n"
	publishLog   = "PUB logs 2\r\nhi\r\n"
)

// publishIfGreeted returns nil if the program would have reported an error.
func (w loginWorld) publishIfGreeted(p *team.Proxy) net.Conn {
	w.t.Helper()
	conn := w.sendRaw(p, "")
	w.t.Cleanup(func() { _ = conn.Close() })
	if _, err := bufio.NewReader(conn).ReadString('\n'); err != nil {
		return nil
	}
	noError(w.t, conn.SetDeadline(time.Time{}))
	_, err := io.WriteString(conn, quietConnect+publishLog)
	noError(w.t, err)
	return conn
}

// A resting publisher loses nothing by a long rest, a kick or a crashed node. After a revoke, nothing passes on its socket, and no
// new one is greeted.
func TestProxyKeepsARestingPublisherUntilARevoke(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true})
	js, waitForCount := w.recordSubject("logs")
	p := team.StartProxy(t, "--account", "shop", "--credential", w.addShopMachine("logger"), "--nats-url", w.NATSURL(2)+","+w.NATSURL(3))
	p.WaitForLog("The login works")
	conn := w.publishIfGreeted(p)
	stored := uint64(1)
	rest := func() {
		waitForCount(stored)
		cluster.Wait(t.Context(), 5*time.Second) // the proxy's next ping confirms the message
	}
	crash := func(node int) {
		w.Kill(node)
		w.StartNode(node)
		w.WaitHealthy(time.Minute)
	}
	for _, event := range []func(){
		func() { cluster.Wait(t.Context(), 85*time.Second) }, // beyond the nodes' pings
		func() { w.admin("conn", "kick", "logger", "--yes") },
		func() { crash(2) },
		func() { crash(3) },
	} {
		rest()
		event()
		rest()
		_, err := io.WriteString(conn, publishLog)
		noError(t, err)
		stored++
	}

	rest()
	w.admin("user", "revoke", "logger", "--yes")
	cluster.WaitFor(t, patience, "the end of the kept socket", func() error {
		if _, err := io.WriteString(conn, publishLog); err == nil {
			return errors.New("it takes messages")
		}
		return nil
	})
	w.waitUntilProxyCloses(p, "is revoked")
	if w.publishIfGreeted(p) != nil {
		t.Error("a program is greeted after the revoke")
	}
	last, err := js.Publish(t.Context(), "logs", nil)
	noError(t, err)
	if last.Sequence != stored+1 {
		t.Errorf("%d messages have passed after the revoke", last.Sequence-stored-1)
	}
}

// A program with a connection for each message exceeds its rate of logins. Each message that it has sent without an error is stored.
func TestProxyLosesNothingAtTheLoginLimit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true, Env: map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_CONNECTS": "1:5"}}})
	_, waitForCount := w.recordSubject("logs")
	p := w.startProxy("web")
	var sent uint64
	for sent < 100 {
		if conn := w.publishIfGreeted(p); conn != nil {
			noError(t, conn.Close())
			sent++
		}
	}
	waitForCount(sent)
	p.WaitForLog("it has closed the login")
}

// A proxy stops before libraries try again, whatever its programs do. It serves both addresses of localhost.
func TestProxyRestartsQuickly(t *testing.T) {
	tier.Long(t, tier.Timed)
	w := startLoginWorld(t, cluster.Options{})
	p := w.startProxy("logger")
	if addresses, _ := os.ReadFile("/proc/net/if_inet6"); strings.Contains(string(addresses), " lo\n") {
		w.run(0, "proxy --check --listen "+strings.Replace(p.Address, "127.0.0.1", "[::1]", 1), "leads to account shop")
	}
	silent := w.sendRaw(p, "")
	defer func() { _ = silent.Close() }()
	conn := w.publishIfGreeted(p)
	nc := p.Connect()
	go func() {
		for ; t.Context().Err() == nil; cluster.Wait(t.Context(), 50*time.Millisecond) {
			_, _ = io.WriteString(conn, publishLog)
			_ = nc.Publish("logs", nil)
		}
	}()
	began := time.Now()
	p.Stop()
	p.Start()
	took := time.Since(began)
	t.Logf("the restart took %s", took)
	if took > tier.Limit(2*time.Second, 4500*time.Millisecond) {
		t.Error("that is too long")
	}
}
