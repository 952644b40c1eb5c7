package leaves

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// A site publishes through a cut link, a rolling restart and crashes, and the cluster's stream has each message once.
func TestSiteStoresAndForwards(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	t.Run("one server", func(t *testing.T) { testForwarding(t, 1) })
	t.Run("three servers", func(t *testing.T) { testForwarding(t, 3) })
}

func testForwarding(t *testing.T, servers int) {
	t.Parallel()
	w := start(t, cluster.Options{Long: true})
	dir := w.siteDir("store7")
	var line cuttableLine
	w.reroute(dir, func(target string) string { return line.relayTo(t, target) })
	site := w.startSiteCluster(dir, servers)
	local := newJetStream(t, site.Connect())
	createStream(t, local, jetstream.StreamConfig{Name: "SALES", Subjects: []string{"sales.store7.>"}, Replicas: servers})
	all := createStream(t, newJetStream(t, w.client(1, "reader", "shop")), jetstream.StreamConfig{
		Name: "SALES", Replicas: 3, Sources: []*jetstream.StreamSource{{Name: "SALES", Domain: "store7"}},
	})

	var sent atomic.Uint64
	publishing, stop := context.WithCancel(t.Context())
	var publisher sync.WaitGroup
	defer publisher.Wait()
	defer stop()
	publisher.Go(func() {
		var err error
		for publishing.Err() == nil || (err != nil && !t.Failed()) {
			id := strconv.FormatUint(sent.Load()+1, 10)
			if _, err = local.Publish(t.Context(), "sales.store7.till", []byte(id), jetstream.WithMsgID(id)); err == nil {
				sent.Add(1)
			}
			cluster.Wait(publishing, 20*time.Millisecond)
		}
	})
	catchUp := func(after string) {
		want := sent.Load() + 20
		cluster.WaitFor(t, 3*patience, "new messages after "+after, func() error {
			_, err := all.GetMsg(t.Context(), want)
			return err
		})
	}
	catchUp("the start")
	line.isCut.Store(true)
	stored := sent.Load() + 300
	cluster.WaitFor(t, patience, "the site to store without its link", func() error {
		if sent.Load() < stored {
			return errors.New("it has too few messages")
		}
		return nil
	})
	if _, err := all.GetMsg(t.Context(), stored); err == nil {
		t.Fatal("the link was not cut")
	}
	line.isCut.Store(false)
	catchUp("the cut")
	for _, node := range w.Nodes() {
		w.Term(node)
		w.StartNode(node)
		w.WaitHealthy(2 * patience)
	}
	catchUp("the restarts")
	for _, victim := range []func() string{site.WaitForLink, func() string { return leaderOf(t, all) }} {
		node, _ := strconv.Atoi(strings.TrimPrefix(victim(), "n"))
		w.Kill(node)
		catchUp("a crash")
		w.StartNode(node)
		w.WaitHealthy(2 * patience)
	}
	stop()
	publisher.Wait()
	waitForMessages(t, all, sent.Load())
	for seq := uint64(1); seq <= sent.Load(); seq++ {
		if m, err := all.GetMsg(t.Context(), seq); err != nil || string(m.Data) != strconv.FormatUint(seq, 10) {
			t.Fatalf("message %d: %+v, %v", seq, m, err)
		}
	}
	t.Logf("%d messages, each once and in order", sent.Load())
}

func leaderOf(t *testing.T, s jetstream.Stream) (node string) {
	cluster.WaitFor(t, patience, "a leader", func() error {
		info, err := s.Info(t.Context())
		if err != nil || info.Cluster.Leader == "" {
			return cmp.Or(err, errors.New("an election"))
		}
		node = info.Cluster.Leader
		return nil
	})
	return node
}

// startSiteCluster starts servers with copies of a site's directory, as the guide says, and returns the last.
func (w world) startSiteCluster(dir string, servers int) (site *external.Site) {
	if servers == 1 {
		return external.StartSite(w.T, w.server(), dir)
	}
	base := cluster.ReservePorts(w.T)
	var routes []string
	for i := range servers {
		routes = append(routes, strconv.Quote("nats://"+cluster.Loopback(base+i)))
	}
	for i := range servers {
		own := w.T.TempDir()
		must(w.T, os.CopyFS(own, os.DirFS(dir)))
		external.EditSiteFile(w.T, own, "site.conf", `server_name: "store7"`, fmt.Sprintf(
			"server_name: store7-%d\ncluster { name: store7, listen: %q, routes: [%s] }", i, cluster.Loopback(base+i), strings.Join(routes, ",")))
		site = external.StartSite(w.T, w.server(), own)
	}
	return site
}

// cuttableLine relays TCP. While it is cut, it loses what it reads and closes that connection.
type cuttableLine struct{ isCut atomic.Bool }

func (l *cuttableLine) relayTo(t *testing.T, target string) (address string) {
	listener, err := net.Listen("tcp", cluster.Loopback(0))
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", target)
			if err != nil {
				_ = near.Close()
				continue
			}
			go l.copy(near, far)
			go l.copy(far, near)
		}
	}()
	return listener.Addr().String()
}

func (l *cuttableLine) copy(to, from net.Conn) {
	defer func() { _ = to.Close() }()
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil || l.isCut.Load() {
			return
		}
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}
