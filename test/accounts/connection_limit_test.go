package accounts

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// With 450 of an account's 500 places in use, all clients are back within 15 s of a crash, whether the node stays down or returns at
// once. No server sends any of them an error, and those of the other nodes notice nothing.
func TestCrashedNodeLocksNobodyOut(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Heavy) // hundreds of clients log in at once
	t.Parallel()
	w := startShop(t, "connections=500", cluster.Options{Long: true})
	token, _ := w.token(w.program, "--account", "shop")
	var clients []*stockClient
	for n := range 450 {
		clients = append(clients, w.startStockClient(n%3+1, token))
	}
	w.waitForShop("450 connections", func(i bus.AppAccountInfo) bool { return i.Usage.Connections == 450 })

	w.crashUnder(clients, 2, func() {})
	w.waitForOutput(3, "account list", "450/500")
	w.StartNode(2)
	w.WaitHealthy(2 * time.Minute)

	// The servers still count the connections of the first crash.
	w.crashUnder(clients, 1, func() { w.StartNode(1) })
	w.WaitHealthy(2 * time.Minute)
	// A new server does not know the dead server's connections. If it admitted clients beyond the limit, the other
	// servers would evict theirs.
	disconnects := countDisconnects(clients)
	for range 50 {
		clients = append(clients, w.startStockClient(1, token))
	}
	w.waitUntilCounted(500)
	w.wantClosedLogins("account_full", tokenOf(token), w.Nodes()...)
	w.waitForOutput(0, "account list", "500/500")
	if now := countDisconnects(clients); now != disconnects {
		t.Errorf("%d clients were evicted after the node had returned", now-disconnects)
	}
}

func countDisconnects(clients []*stockClient) (sum int64) {
	for _, c := range clients {
		sum += c.disconnects.Load()
	}
	return sum
}

// crashUnder kills a node, calls then, and waits until all clients are connected again.
func (w shopWorld) crashUnder(clients []*stockClient, node int, then func()) {
	w.t.Helper()
	var lost, others []*stockClient
	reconnects := map[*stockClient]int64{}
	for _, c := range clients {
		if c.ConnectedServerName() == w.Node(node) {
			lost = append(lost, c)
			reconnects[c] = c.reconnects.Load()
		} else {
			others = append(others, c)
		}
	}
	if len(lost) < len(clients)/3 {
		w.t.Fatalf("n%d has only %d clients", node, len(lost))
	}
	disconnects := countDisconnects(others)
	crashed := time.Now()
	w.Kill(node)
	then()
	limit := tier.Limit(15*time.Second, 2*time.Minute) // a server forgets a dead server after 150 s at the earliest
	cluster.WaitWithin(w.t, limit-time.Since(crashed), "all clients to be back", func() error {
		out := 0
		for _, c := range lost {
			if refusal := c.refusal.Load(); refusal != nil {
				w.t.Fatalf("a client is locked out: %v", *refusal)
			}
			if c.reconnects.Load() == reconnects[c] {
				out++
			}
		}
		if out > 0 {
			return fmt.Errorf("%d clients are locked out", out)
		}
		return nil
	})
	w.t.Logf("the %d clients of n%d are back after %s", len(lost), node, time.Since(crashed).Round(time.Millisecond))
	for _, reason := range []string{"account_full", "no_lease", "unswept"} {
		w.t.Logf("logins closed so far as %s: %.0f", reason, w.Metric(cluster.Authcallout, fmt.Sprintf(`unibus_auth_closed_total{reason=%q}`, reason)))
	}
	for _, c := range clients {
		noError(w.t, c.Flush())
	}
	if now := countDisconnects(others); now != disconnects {
		w.t.Errorf("%d clients of the other nodes were evicted", now-disconnects)
	}
}

// A full account has all its connections on one node, and loses them three times in a row. Each time all its clients get in on another
// node, and no further client does.
func TestFullAccountSurvivesThreeCrashes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const limit = 20
	w := startShop(t, fmt.Sprint("connections=", limit), cluster.Options{Long: true})
	program := keyInShop(w.program)
	w.openConnections(limit, program, 1)
	w.waitUntilCounted(limit)
	// n3 runs throughout, and so counts the connections of every crash.
	for _, move := range []struct{ from, to int }{{1, 2}, {2, 1}, {1, 3}} {
		w.Kill(move.from)
		var conns []*wire.Conn
		cluster.WaitWithin(t, 2*time.Minute, "the places of the dead node", func() error { // it is forgotten after 150 s at the earliest
			for len(conns) < limit {
				c, err := w.attemptLogin(move.to, program)
				if c == nil {
					return fmt.Errorf("%d clients are locked out (%w)", limit-len(conns), err)
				}
				c.KeepAlive()
				conns = append(conns, c)
			}
			return nil
		})
		w.wantClosedLogins("account_full", program, move.to)
		w.StartNode(move.from)
		w.WaitHealthy(2 * time.Minute)
		team.WantOpen(t, conns...)
	}
}

// The limit of an account closes new logins, and never an open connection.
func TestAccountConnectionLimit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const limit = 6
	s := startBackupSite(t, "shop connections=6", "billing")
	w := loginWorld{s.World, t}
	program := keyInShop(s.bot)
	js := s.enter(t, 1, "shop")
	createStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	js.Conn().Close()
	// fill runs a subtest with a full account, which has two connections on each node.
	fill := func(name string, test func(t *testing.T, w loginWorld, conns []*wire.Conn)) {
		t.Run(name, func(t *testing.T) {
			w := w.in(t)
			w.waitUntilCounted(0)
			conns := w.openConnections(limit, program, w.Nodes()...)
			w.waitUntilCounted(limit)
			test(t, w, conns)
		})
	}

	fill("a full account admits no more", func(t *testing.T, w loginWorld, conns []*wire.Conn) {
		w.wantClosedLogins("account_full", program, w.Nodes()...)
		w.wantInAuthLog("account_full", "account shop", "bot")
		w.waitForOutput(0, "account list", "6/6")
		w.wantAccount("APP_billing", "a login to another account", keyOf(s.bot, map[string]any{"auth_token": "APP_billing"}))
		w.wantAccount("BUS", "a login to the rooms", keyOf(s.bot, nil))
		w.wantRefused("an unknown key", keyInShop(team.NewPerson(t, "nobody")))
		team.WantOpen(t, conns...)
	})
	fill("a backup needs no place", func(t *testing.T, _ loginWorld, conns []*wire.Conn) {
		s.want(t, 0, s.create("full"))
		s.want(t, 0, s.read("verify", "full"), "stream ORDERS: 3 messages")
		team.WantOpen(t, conns...)
	})
	fill("a burst takes only the free places", func(t *testing.T, w loginWorld, conns []*wire.Conn) {
		conns[0].Close()
		conns[1].Close()
		w.waitUntilCounted(limit - 2)
		admitted := make([]*wire.Conn, 20)
		var logins sync.WaitGroup
		for n := range admitted {
			logins.Go(func() { admitted[n], _ = w.attemptLogin(3, program) })
		}
		logins.Wait()
		if got := len(slices.DeleteFunc(admitted, func(c *wire.Conn) bool { return c == nil })); got != 2 {
			t.Errorf("%d logins of a burst have taken 2 free places", got)
		}
	})
	fill("a frozen node that returns evicts nobody", func(t *testing.T, w loginWorld, conns []*wire.Conn) {
		w.Pause(2)
		conns = append(conns, w.openConnections(2, program, 1)...)
		w.Resume(2)
		w.WaitHealthy(2 * time.Minute)
		w.waitUntilCounted(limit + 2)
		w.wantClosedLogins("account_full", program, w.Nodes()...)
		w.waitForOutput(0, "account list", "8/6")
		team.WantOpen(t, conns...)
	})
	fill("a reload changes the limit and evicts nobody", func(t *testing.T, w loginWorld, conns []*wire.Conn) {
		w.SetAccounts("shop connections=7", "billing")
		conns = append(conns, w.openConnections(1, program, 2)...)
		w.SetAccounts("shop connections=2", "billing")
		w.waitForOutput(0, "account list", "7/2")
		team.WantOpen(t, conns...)
		for _, c := range conns[2:] {
			c.Close()
		}
		w.waitUntilCounted(2)
		cluster.Hold(t, 2*time.Second, "the remaining connections, until no auth service trusts the old limit", conns[0].Flush)
		w.wantClosedLogins("account_full", program, w.Nodes()...)
	})
	t.Run("a configuration of level 9 has the same limit", func(t *testing.T) {
		w := w.in(t)
		w.SetAccounts("shop connections=6", "billing")
		removeBackstop(t, w.World, 40, limit)
		w.waitUntilCounted(0)
		w.openConnections(limit, program, w.Nodes()...)
		w.waitUntilCounted(limit)
		w.wantClosedLogins("account_full", program, w.Nodes()...)
		w.waitForOutput(0, "account list", "6/6")
	})
}
