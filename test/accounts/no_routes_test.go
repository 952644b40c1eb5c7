package accounts

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// The clients of a node that has lost only its routes move to the other nodes, and store again within 30 s.
func TestNodeWithoutRoutesLetsItsClientsGo(t *testing.T) {
	tier.Long(t, tier.Timed)
	w := startLoginWorld(t, cluster.Options{Networks: true, Long: true})
	token, _ := w.machine("orders")
	proxy := w.startProxy("legacy")
	publishers := map[string]*nats.Conn{"proxied": proxy.Connect()}
	node := w.nodeOfOnlyConnection("legacy")
	publishers["direct"] = w.connectFirstAt(node, token)
	js, _ := jetstream.New(publishers["direct"])
	createStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 1)
	news, err := w.connectFirstAt(node, token).SubscribeSync("news")
	noError(t, err)
	inRooms := w.login(node, keyOf(w.Admin, nil))
	elsewhere := w.login(node%3+1, tokenOf(token))
	elsewhere.KeepAlive()

	heal := w.cutRoutes(node)
	began := time.Now()
	for _, name := range []string{"direct", "proxied"} {
		js, _ := jetstream.New(publishers[name], jetstream.WithDefaultTimeout(time.Second))
		cluster.WaitWithin(t, tier.Limit(30*time.Second, time.Minute)-time.Since(began), "a publisher to store again", func() error {
			_, err := js.Publish(t.Context(), "ORDERS", nil)
			return err
		})
		t.Logf("%s: stored again after %s", name, time.Since(began).Round(100*time.Millisecond))
	}
	cluster.WaitFor(t, patience, "the subscriber to hear the other nodes", func() error {
		noError(t, errors.Join(elsewhere.Pub("news", "", "after"), elsewhere.Flush()))
		_, err := news.NextMsg(time.Second)
		return err
	})
	team.WantClosedSoon(t, inRooms)
	w.wantNoServiceKicked(node)

	heal()
	w.WaitHealthy(time.Minute)
	cluster.Hold(t, 5*time.Second, "a connection to the node that is back", w.login(node, tokenOf(token)).Flush)
	w.waitForDisconnect("orders", "no_routes")
}

// A node keeps its clients while it has a route, while the other nodes aren't serving, and when a partition ends.
func TestNodeInDoubtKeepsItsClients(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Networks: true, Long: true})
	token, _ := w.machine("orders")
	for _, fault := range []struct {
		name  string
		begin func(w loginWorld) (end func())
	}{
		{"elections", func(w loginWorld) func() {
			w.Kill(1)
			w.WaitHealthy(time.Minute, 2, 3)
			w.StartNode(1)
			w.WaitHealthy(time.Minute)
			w.Kill(2)
			return func() { w.StartNode(2) }
		}},
		{"no quorum", func(w loginWorld) func() { return w.cutRoutes(2, 3) }},
		{"congestion", func(w loginWorld) func() { return w.congestLinksToN3(token) }},
		{"partition", func(w loginWorld) func() {
			w.Cut(3, cluster.CutBoth)
			healRoutes := w.cutRoutes(3)
			return func() {
				w.Heal(3, cluster.CutBoth)
				cluster.Wait(w.t.Context(), 1500*time.Millisecond) // HTTPS comes back before the routes do
				healRoutes()
			}
		}},
	} {
		t.Run(fault.name, func(t *testing.T) {
			w := w.in(t)
			w.WaitHealthy(2 * time.Minute)
			conn := w.login(3, tokenOf(token))
			conn.KeepAlive()
			end := sync.OnceFunc(fault.begin(w))
			defer end()
			cluster.Hold(t, 35*time.Second, "the client of n3", conn.Flush)
			t.Logf("n3: %v", w.Healthy(t.Context(), 3))
			end()
			w.WaitHealthy(2 * time.Minute)
			team.WantOpen(t, conn)
		})
	}
}

// connectFirstAt returns a connection to one node, with the addresses of all. A library forgets those that it has only learnt
// when its server loses the routes.
func (w loginWorld) connectFirstAt(node int, token string) (nc *nats.Conn) {
	w.t.Helper()
	cluster.WaitReady(w.t, patience, "a program to choose "+w.Node(node), func() (err error) {
		nc, err = nats.Connect(w.URLs(w.NATSURL), nats.Token(token), nats.RootCAs(w.CA()))
		if err == nil && nc.ConnectedServerName() != w.Node(node) {
			nc.Close()
			return errors.New("it has chosen another node")
		}
		return err
	})
	w.t.Cleanup(nc.Close)
	return nc
}

// cutRoutes drops the packets of all routes of some nodes, in both directions, and no others.
func (w loginWorld) cutRoutes(nodes ...int) (heal func()) {
	rules := func(verb string) {
		for _, from := range w.Nodes() {
			for _, to := range w.Nodes() {
				if from == to || (!slices.Contains(nodes, from) && !slices.Contains(nodes, to)) {
					continue
				}
				w.RunIP(from, "rule", verb, "to", w.Host(to), "ipproto", "tcp", "sport", fmt.Sprint(w.Ports[from-1].Route), "blackhole")
				w.RunIP(from, "rule", verb, "to", w.Host(to), "ipproto", "tcp", "dport", fmt.Sprint(w.Ports[to-1].Route), "blackhole")
			}
		}
	}
	rules("add")
	return func() { rules("del") }
}

// congestLinksToN3 sends n3 about six times what its links carry, and returns when that has cost it the lease.
func (w loginWorld) congestLinksToN3(token string) (end func()) {
	payload := make([]byte, 64<<10)
	_, _ = rand.Read(payload) // routes may compress
	_, err := w.connectAt(3, token).Subscribe("burst", func(*nats.Msg) {})
	noError(w.t, err)
	w.SetPathsFrom(3, cluster.Path{RoundTrip: 10 * time.Millisecond, BitsPerSecond: 2e6})
	ctx, cancel := context.WithCancel(w.t.Context())
	for _, i := range []int{1, 2} {
		nc := w.connectAt(i, token)
		go func() {
			for ; ctx.Err() == nil; cluster.Wait(ctx, 40*time.Millisecond) {
				_ = nc.Publish("burst", payload)
			}
		}()
	}
	w.waitForEndOfLease(3)
	return func() {
		cancel()
		w.SetPathsFrom(3, cluster.Path{})
	}
}

func (w loginWorld) nodeOfOnlyConnection(user string) int {
	w.t.Helper()
	var list bus.ConnectionList
	decode(w.t, w.admin("conn", "list", "--user", user, "--json"), &list)
	if len(list.Connections) != 1 {
		w.t.Fatalf("%s has the connections %+v", user, list.Connections)
	}
	return 1 + slices.IndexFunc(w.Nodes(), func(i int) bool { return w.Node(i) == list.Connections[0].Server })
}

func (w loginWorld) wantNoServiceKicked(node int) {
	w.t.Helper()
	body, err := w.Monitor(w.t.Context(), node, "/connz?state=closed&auth=true")
	noError(w.t, err)
	var closed struct {
		Connections []struct{ Name, Account, Reason string }
	}
	decode(w.t, string(body), &closed)
	for _, c := range closed.Connections {
		if c.Reason == "Kicked" && c.Account == "BUS" && strings.HasPrefix(c.Name, "unibus-") {
			w.t.Errorf("the node has closed its own service: %+v", c)
		}
	}
}
