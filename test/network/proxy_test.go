package network

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// A colleague whose machine reaches only an HTTP proxy, which reaches only a load balancer with a public certificate,
// joins and works with no other setting than HTTPS_PROXY.
func TestBehindProxy(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	outsider := cluster.StartOutsider(t)
	programs := []string{"haproxy", "nginx", "caddy", "traefik"}
	var fronts []external.Front
	var names []string
	for range programs {
		front := external.PublicFront(t, outsider.Hidden)
		fronts, names = append(fronts, front), append(names, front.Address())
	}
	w := newWorld(t, cluster.Options{Edit: external.WithAPINames(names...)})
	for i, program := range programs {
		t.Run(program, func(t *testing.T) {
			w, front := w.in(t), fronts[i]
			external.Balancer(t, w.Cluster, program, front)
			proxy := external.ForwardProxy(t, outsider.Gateway, front)
			m := w.newMachine("SSL_CERT_FILE="+front.Cert, "HTTPS_PROXY="+proxy)
			m.command = outsider.Command
			url := "https://" + front.Address()
			cluster.WaitReady(t, patience, program, func() error {
				if out, code := m.wait(m.start("cluster", "wait", "--nodes", "1", "--api-url", url, "--ca", "system", "--timeout", "5s")); code != 0 {
					return fmt.Errorf("%s", out)
				}
				return nil
			})
			token, pin := w.invite(program)
			if i == 0 {
				checkFirewall(t, outsider, front.Address(), strings.TrimPrefix(w.NATSURL(1), "tls://"))
				checkJoinErrors(m, proxy, url, token, pin)
			}
			if out := m.must("join", url, token, "--ca", "system"); !strings.Contains(out, "over WebSocket") {
				t.Errorf("join does not say that it has fallen back: %s", out)
			}
			if p := m.profile(program); !p.Proxy || !p.WebSocket || len(p.APIURLs) != 1 {
				t.Errorf("the profile has not remembered what worked, or has learned addresses from a load balancer: %+v", p)
			}
			subscriber := m.start("room", "sub", "chat")
			waitForDelivery(t, subscriber, "from outside", func(text string) { m.must("room", "pub", "chat", text) })
			if i == 0 {
				w.checkRoomsAndFiles(m)
				w.checkConsumer(m, outsider, front, proxy)
			}
			w.admin("user", "revoke", program)
			if out, code := m.wait(subscriber); code == 0 || !strings.Contains(out, "revoked") {
				t.Errorf("the subscriber ends with %d after a revoke: %s", code, out)
			}
		})
	}
}

func checkFirewall(t *testing.T, outsider *cluster.Outsider, addresses ...string) {
	for _, address := range addresses {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		conn, err := outsider.DialContext(ctx, "tcp", address)
		if cancel(); err == nil {
			_ = conn.Close()
			t.Fatalf("the machine reaches %s without the proxy", address)
		}
	}
}

func checkJoinErrors(m machine, proxy, url, token, pin string) {
	m.mustFail("--ca system", "join", url, token, "--ca-pin", pin)
	m.with("SSL_CERT_FILE=").mustFail("has not signed", "join", url, token, "--ca", "system")
	host, _, _ := net.SplitHostPort(strings.TrimPrefix(url, "https://"))
	m.with("NO_PROXY="+host).mustFail("no node answers", "join", url, token, "--ca", "system")
	wrong := m.with("HTTPS_PROXY=" + strings.Replace(proxy, "opensesame", "mistyped", 1))
	if out := wrong.mustFail("needs a valid user and password", "join", url, token, "--ca", "system"); strings.Contains(out, "mistyped") {
		m.t.Errorf("the error shows the password of the proxy: %s", out)
	}
}

func (w world) checkRoomsAndFiles(m machine) {
	m.must("room", "pub", "kept", "for later")
	if out := m.must("room", "history", "kept"); !strings.Contains(out, "for later") {
		w.T.Errorf("history: %s", out)
	}
	data := make([]byte, 3<<20)
	_, _ = rand.Read(data)
	if err := os.WriteFile(filepath.Join(m.home, "report.bin"), data, 0o600); err != nil {
		w.T.Fatal(err)
	}
	m.must("room", "put", "kept", "report.bin")
	m.must("room", "get", "kept", "report.bin", "copy.bin")
	if got, err := os.ReadFile(filepath.Join(m.home, "copy.bin")); err != nil || !bytes.Equal(got, data) {
		w.T.Errorf("the file comes back with %d bytes: %v", len(got), err)
	}
}
