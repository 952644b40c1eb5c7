package bench

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// BenchmarkProxy compares connections through unibusctl proxy with direct ones, on one cluster and one stream. It runs once,
// regardless of b.N.
func BenchmarkProxy(b *testing.B) {
	rounds := sized(15, 2)
	coreMessages := sized(500_000, 2*coreWindow)
	storedMessages := sized(20_000, 1000)
	user := team.NewPerson(b, "app")
	c := startWithAccount(b, user, "connections=2000")
	token := filepath.Join(b.TempDir(), "token")
	if r := c.CLI("token", "create", "--account", "shop", "--user", user.Name, "--out", token); r.Code != 0 {
		b.Fatal(r.Stderr)
	}
	direct := newThroughputSide(b, c, user)
	proxied := &throughputSide{b: b, conns: map[string]*nats.Conn{}, stream: direct.stream, payload: direct.payload}
	for _, i := range c.Nodes() { // one proxy for each node, so that both sides reach the leader without a further hop
		p := team.StartProxy(b, "--account", "shop", "--token-file", token, "--nats-url", c.NATSURL(i), "--ca", c.CA())
		proxied.conns[c.Node(i)] = p.Connect(nats.Timeout(stallTimeout))
	}

	out := table{os.Stdout}
	out.head("%d alternating rounds of %d core and %d stored messages of %d bytes.", rounds, coreMessages, storedMessages, accountPayloadBytes)
	for _, m := range []struct {
		name, aim string
		measure   func(*throughputSide) float64
	}{
		{"core, delivered on another node", "", func(s *throughputSide) float64 { return s.deliver(coreMessages) }},
		{"JetStream, stored on three nodes", "at least 0.8", func(s *throughputSide) float64 { return s.store(storedMessages) }},
		{"JetStream, consumed and acknowledged", "", func(s *throughputSide) float64 { return s.consume(storedMessages) }},
		{"JetStream, stored one after the other", "at least 0.8", func(s *throughputSide) float64 { return s.storeInTurn(storedMessages / 50) }},
	} {
		sides := []func() float64{
			func() float64 { return m.measure(proxied) },
			func() float64 { return m.measure(direct) },
		}
		alternate(1, sides...) // warms up
		rates := alternate(rounds, sides...)
		out.ratioRow(m.name+": proxy / direct", m.aim, rates[0], rates[1])
		for i, side := range []string{"proxy", "direct"} {
			out.row("  a second, "+side, "", "%.0f (%.0f to %.0f)", median(rates[i]), slices.Min(rates[i]), slices.Max(rates[i]))
		}
	}
	measureProxyMemory(b, out, team.StartTokenProxy(b, c, "shop", token))
}

// measureProxyMemory also measures after a large message, for which TLS grows a buffer that it keeps.
func measureProxyMemory(b *testing.B, out table, p *team.Proxy) {
	residentKB := func() float64 {
		kib, err := cluster.ProcessMemoryKiB(p.PID(), "VmRSS")
		must(b, err)
		return float64(kib) * 1.024
	}
	p.Connect(nats.Timeout(stallTimeout))
	before := residentKB()
	out.row("memory of a proxy with one connection", "", "%.0f MB", before/1000)
	conns := make([]*nats.Conn, sized(1000, 300))
	for i := range conns {
		conns[i] = p.Connect(nats.Timeout(stallTimeout))
	}
	out.row("memory of the proxy for each idle connection", "at most 100 KB", "%.0f KB", (residentKB()-before)/float64(len(conns)))
	for _, nc := range conns {
		subscription, err := nc.SubscribeSync(nats.NewInbox())
		must(b, err)
		must(b, nc.Publish(subscription.Subject, make([]byte, 256<<10)))
		_, err = subscription.NextMsg(stallTimeout)
		must(b, err)
	}
	out.row("  after a message of 256 KiB in each direction", "", "%.0f KB", (residentKB()-before)/float64(len(conns)))
}
