package programs

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Idle subscribers behind a proxy cause few pings. All those on a frozen node are still disconnected within 10 s, and no others.
func TestProxyPingsIdleClientsRarely(t *testing.T) {
	tier.Long(t, tier.Timed)
	const clients, pingBytes = 60, 28 // a PING in its TLS record
	a := startAccountWith(t, cluster.Options{Long: true})
	link := a.StartLink(0, 1_000_000_000)
	token := filepath.Join(t.TempDir(), "token")
	a.must(os.WriteFile(token, []byte(a.token), 0o600))
	proxy := team.StartProxy(t, "--account", string(accountName), "--token-file", token, "--nats-url", a.URLs(link.NATSURL), "--ca", a.CA())
	nodeOf := map[*nats.Conn]string{}
	for range clients {
		nc := proxy.Connect(nats.NoReconnect())
		a.must(dropResult(nc.SubscribeSync("nothing")))
		a.must(nc.Flush())
		nodeOf[nc] = nc.ConnectedServerName()
	}
	frozen := ""
	onlyFrozenAreClosed := func() error {
		for nc, node := range nodeOf {
			if nc.IsClosed() != (node == frozen) {
				return fmt.Errorf("a client of %s is %s", node, nc.Status())
			}
		}
		return nil
	}

	before, _ := link.Bytes()
	cluster.Hold(t, 30*time.Second, "all clients stay connected", onlyFrozenAreClosed)
	after, _ := link.Bytes()
	pings := (after - before) / pingBytes
	t.Logf("%d pings and pongs for %d clients in 30 s", pings, clients)
	if pings < clients || pings > 600 {
		t.Error("want about two for each client, and two a second for each node")
	}

	node := slices.IndexFunc(a.Nodes(), func(i int) bool { return slices.Contains(slices.Collect(maps.Values(nodeOf)), a.Node(i)) }) + 1
	frozen = a.Node(node)
	a.Pause(node)
	began := time.Now()
	cluster.WaitWithin(t, tier.Limit(10*time.Second, 14*time.Second), "the clients to leave "+frozen, onlyFrozenAreClosed)
	t.Logf("all left the frozen node within %s", time.Since(began))
}
