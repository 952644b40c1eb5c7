package bench

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// BenchmarkLeaf compares the link of a site with one to three bare servers, which have the same listener. Their sites reach JetStream only
// if they have a domain, which maps subjects as an account with leaf nodes does. It runs once, regardless of b.N.
func BenchmarkLeaf(b *testing.B) {
	rounds := sized(15, 2)
	messages := sized(100_000, 2*coreWindow)
	user := team.NewPerson(b, "app")
	ours := startWithAccount(b, user, "leaves=on")
	hubs := []leafHub{{ours, writeSite(b, ours, "site")}, startBareHub(b, user, ""), startBareHub(b, user, "\ndomain: hub\n")}

	var up, down []func() float64
	for _, hub := range hubs {
		site := external.StartSite(b, filepath.Join(hub.Bin, "nats-server"), hub.dir)
		otherNode := 1
		if site.WaitForLink() == "n1" {
			otherNode = 2
		}
		nc, err := hub.Dial(otherNode, team.KeyOfPerson(user))
		must(b, err)
		between := func(from, to *nats.Conn) func() float64 {
			side := &throughputSide{b: b, conns: map[string]*nats.Conn{"n1": from, "n2": to}, payload: make([]byte, accountPayloadBytes)}
			return func() float64 { return side.deliver(messages) }
		}
		up = append(up, between(site.Connect(), nc))
		down = append(down, between(nc, site.Connect()))
	}
	out := table{os.Stdout}
	out.head("%d alternating rounds of %d core messages of %d bytes, over a link and a route.", rounds, messages, accountPayloadBytes)
	compare := func(name string, sides []func() float64) {
		alternate(1, sides...) // warms up
		rates := alternate(rounds, sides...)
		out.ratioRow(name+": unibus / bare", "at least 0.9", rates[0], rates[1])
		out.ratioRow(name+": unibus / bare with a domain", "at least 0.9", rates[0], rates[2])
		out.row("  a second, unibus", "", "%.0f", median(rates[0]))
	}
	compare("from a site", up)
	compare("to a site", down)
}

// leafHub is a cluster, and the directory of a site that links to it.
type leafHub struct {
	*cluster.Cluster
	dir string
}

func startBareHub(b *testing.B, user *team.Person, jetStreamSettings string) leafHub {
	setAccounts := editAccounts(func([]byte) ([]byte, error) {
		return fmt.Appendf(nil, bareAccounts, user.Key().NKey()+" }, { user: leaf, password: leaf"), nil
	})
	setJetStream := editConfig("jetstream.conf", func(text []byte) ([]byte, error) { return append(text, jetStreamSettings...), nil })
	c := cluster.Start(b, cluster.Options{
		Accounts: []string{"shop leaves=on"},
		Edit:     func(l *cluster.Layout) error { return errors.Join(setAccounts(l), setJetStream(l)) },
	})
	dir := b.TempDir()
	must(b, os.WriteFile(filepath.Join(dir, "site.conf"), fmt.Appendf(nil,
		`host: 127.0.0.1, leafnodes { remotes: [{ url: "tls://leaf:leaf@%s", tls { ca_file: %q } }] }`, c.LeafAddress(1), c.CA()), 0o600))
	return leafHub{c, dir}
}

func runCLI(b *testing.B, c *cluster.Cluster, args ...string) (stdout string) {
	r := team.RetryCommand(func() cluster.Result { return c.CLI(args...) })
	if r.Code != 0 {
		b.Fatalf("unibusctl %s: %s", strings.Join(args, " "), r.Stderr)
	}
	return strings.TrimSpace(r.Stdout)
}

func writeSite(b *testing.B, c *cluster.Cluster, name string) (dir string) {
	dir = filepath.Join(b.TempDir(), name)
	runCLI(b, c, "token", "create", name, "--account", "shop", "--leaf", "--out", dir)
	return dir
}

// BenchmarkManySites sends to 100 sites, of which some stop reading. It runs once, regardless of b.N.
func BenchmarkManySites(b *testing.B) {
	b.Run("a tenth stops", func(b *testing.B) { benchManySites(b, sized(10, 1), 100_000) })
	b.Run("all stop", func(b *testing.B) { benchManySites(b, sized(100, 10), 200_000) })
}

// benchManySites links all sites to n1, as after a rolling restart at its worst.
func benchManySites(b *testing.B, frozen, bytesPerSecond int) {
	const messagesPerSecond = 10
	sites := sized(100, 10)
	w := team.Start(b, cluster.Options{Accounts: []string{"shop leaves=on", "other"}})
	w.WriteAdminSeed(w.Admin)
	connect := func(node int, account string) *nats.Conn {
		nc, err := w.Dial(node, nats.Token(runCLI(b, w.Cluster, "token", "create", account, "--account", account)))
		must(b, err)
		return nc
	}
	var received atomic.Int64
	var all []*external.Site
	for i := range sites {
		dir := writeSite(b, w.Cluster, fmt.Sprint("site", i))
		external.EditSiteFile(b, dir, "link.conf", "# account: APP", "no_randomize: true")
		site := external.StartSite(b, filepath.Join(w.Bin, "nats-server"), dir)
		nc := site.Connect(nats.NoReconnect())
		_, err := nc.Subscribe("prices", func(*nats.Msg) {
			if i >= frozen {
				received.Add(1)
			}
		})
		must(b, err)
		must(b, nc.Flush())
		site.WaitForLink()
		all = append(all, site)
	}
	_, err := connect(1, "other").Subscribe("echo", func(m *nats.Msg) { _ = m.Respond(nil) })
	must(b, err)
	caller := connect(2, "other")
	publisher := connect(2, "shop")
	for _, site := range all[:frozen] {
		site.Freeze()
	}

	var sent int
	var waits []float64
	began := time.Now()
	payload := make([]byte, bytesPerSecond/messagesPerSecond)
	for tick := time.Tick(time.Second / messagesPerSecond); countLinks(b, w.Cluster) > sites-frozen; <-tick {
		for ; sent < int(time.Since(began).Seconds()*messagesPerSecond); sent++ { // a slow request must not lower the rate
			must(b, publisher.Publish("prices", payload))
		}
		asked := time.Now()
		_, err := caller.Request("echo", nil, stallTimeout)
		must(b, err)
		waits = append(waits, time.Since(asked).Seconds()*1000)
	}
	took := time.Since(began).Seconds()
	cluster.WaitFor(b, stallTimeout, "the other sites to get every message", func() error {
		if missing := int64(sent*(sites-frozen)) - received.Load(); missing != 0 {
			return fmt.Errorf("%d are missing", missing)
		}
		return nil
	})
	peak, err := cluster.ProcessMemoryKiB(w.PID(1, cluster.NATS), "VmHWM")
	must(b, err)
	out := table{os.Stdout}
	out.head("%d sites on one node get %.0f KB a second each, and %d stop reading.", sites, float64(sent*len(payload))/took/1000, frozen)
	out.row("seconds until their links are closed", "", "%.0f", took)
	out.row("MB of that nats-server at most", "within its unit's limit", "%d", peak>>10)
	out.row("ms of another account's request: median, longest", "", "%.1f, %.0f", median(waits), slices.Max(waits))
}

func countLinks(b *testing.B, c *cluster.Cluster) int {
	page, err := c.Monitor(b.Context(), 1, "/varz")
	must(b, err)
	var varz struct{ Leafnodes int }
	must(b, json.Unmarshal(page, &varz))
	return varz.Leafnodes
}
