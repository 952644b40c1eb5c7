package leaves

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

const newsShare = "from=hq to=shop subjects=news.>"

// A reload by hand ends the links that it concerns, and no others.
func TestReloadByHandEndsLinks(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := start(t, cluster.Options{Accounts: []string{"farm leaves=on"}, Shares: []string{newsShare}})
	token := w.leafToken("site")
	links := w.linkEverywhere(token)
	w.SetAccounts("shop leaves=on streams=9", "hq", "farm leaves=on", "new")
	cluster.Hold(t, 6*time.Second, "the links after another change", func() error {
		return errors.Join(links[0].Flush(), links[1].Flush(), links[2].Flush())
	})

	w.Shares = nil
	w.SetAccounts(w.Accounts...)
	waitUntilEnded(t, links...)

	links = w.linkEverywhere(token)
	w.RenderShares(newsShare)
	w.Want(0, "cluster reload --yes")
	wantEnded(t, "cluster reload", links...)

	links = w.linkEverywhere(token)
	w.Shares = nil
	w.SetAccounts("hq", "farm leaves=on")
	waitUntilEnded(t, links...)
	w.wantRefused("the site of a removed account", withToken(token))
}

// localCluster is a cluster of unibusctl local.
type localCluster struct {
	*cluster.LocalRunner
	base int // of the ports for leaf nodes
}

func startLocal(t *testing.T) localCluster {
	c := localCluster{cluster.NewLocalRunner(t), cluster.ReservePorts(t)}
	c.Must(0, "up")
	for i := 1; i <= 3; i++ {
		external.EditSiteFile(t, c.Dir, "nodes.env", fmt.Sprintf(`"n%d `, i), fmt.Sprintf(`"n%d leaf=%d `, i, c.base+i))
	}
	return c
}

func (c localCluster) run(code int, line, words string) string {
	c.T.Helper()
	return c.CLI(c.Home, code, words, strings.Fields(line)...)
}

func (c localCluster) linkEverywhere(token string) (links []*wire.Conn) {
	trust, err := wire.LoadTLSConfig(c.Describe().CA)
	must(c.T, err)
	for i := 1; i <= 3; i++ {
		links = append(links, waitForLeaf(c.T, cluster.Loopback(c.base+i), trust, withToken(token)))
	}
	return links
}

// withoutBackstop runs a command while the membership services are paused, which would close the links a moment later.
func (c localCluster) withoutBackstop(line, words string, links []*wire.Conn) {
	c.T.Helper()
	for name, p := range c.Processes() {
		if strings.HasSuffix(name, "/membership") {
			must(c.T, p.Signal(syscall.SIGSTOP))
			defer func() { must(c.T, p.Signal(syscall.SIGCONT)) }()
		}
	}
	c.run(0, line, words)
	wantEnded(c.T, line, links...)
}

// The commands open and close the listener, and have ended the links that a change concerns when they report it.
func TestCommandsEndLinks(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startLocal(t)
	c.run(0, "account add hq", "")
	c.run(0, "account add shop", "")
	c.run(2, "account set shop --leaves", strconv.Itoa(c.base+1))
	taken, err := net.Listen("tcp", cluster.Loopback(c.base+2))
	must(t, err)
	c.run(1, "account set shop --leaves --yes", "n2 cannot listen")
	must(t, taken.Close())

	hq, err := nats.Connect(c.Describe().NATSURLs[0], nats.RootCAs(c.Describe().CA), nats.Timeout(patience),
		nats.Token(tokenPattern.FindString(c.run(0, "token create editor --account hq", ""))))
	must(t, err)
	defer hq.Close()
	cache := createStream(t, newJetStream(t, hq), jetstream.StreamConfig{Name: "cache", Storage: jetstream.MemoryStorage, Replicas: 3})
	_, err = newJetStream(t, hq).Publish(t.Context(), "cache", nil)
	must(t, err)
	c.run(0, "account set shop --leaves --yes", "n3: restart")
	waitForMessages(t, cache, 1)
	if out := c.run(0, "account add farm --leaves", "leaves=on"); strings.Contains(out, "restart") {
		t.Errorf("a second account restarts the nodes: %s", out)
	}
	for _, share := range []string{"shop hq --subjects a", "shop hq --service a", "shop hq --consumer S/c", "hq shop --consumer S/c"} {
		c.run(1, "share add "+share, "cannot both allow leaf nodes")
	}
	dir := filepath.Join(t.TempDir(), "site")
	c.run(0, "token create site --account shop --leaf --out "+dir, "")
	token := tokenIn(dir)
	site := external.StartSite(t, filepath.Join(c.Bin, "nats-server"), dir)
	news, err := site.Connect().SubscribeSync("news.>")
	must(t, err)
	site.WaitForLink()

	c.withoutBackstop("share add hq shop --subjects news.>", "shared", c.linkEverywhere(token))
	c.run(1, "account set hq --leaves", "cannot both allow leaf nodes")
	cluster.WaitFor(t, patience, "the share to reach an earlier subscription", func() error {
		must(t, hq.Publish("news.shared", nil))
		_, err := news.NextMsg(time.Second)
		return err
	})
	c.withoutBackstop("share remove hq shop --subjects news.> --yes", "ended on all nodes", c.linkEverywhere(token))
	cluster.Hold(t, 4*time.Second, "the ended share", func() error {
		must(t, hq.Publish("news.secret", nil))
		if m, err := news.NextMsg(50 * time.Millisecond); err == nil && m.Subject == "news.secret" {
			return errors.New("the site still receives it")
		}
		return nil
	})
	c.withoutBackstop("account set shop --leaves=false --yes", "", c.linkEverywhere(token))
	c.run(0, "account set shop --leaves", "")
	c.withoutBackstop("account remove shop --yes", "removed", c.linkEverywhere(token))

	c.run(0, "account set farm --leaves=false --yes", "n3: restart")
	if !cluster.PortFree(c.base + 1) {
		t.Error("n1 still listens for leaf nodes")
	}
	if r := c.Must(0, "up"); strings.Contains(r.Stderr, "Restarting") {
		t.Errorf("up after the changes: %s", r.Stderr)
	}
}

func waitForMessages(t *testing.T, s jetstream.Stream, want uint64) {
	t.Helper()
	cluster.WaitFor(t, 3*patience, "the stream's messages", func() error {
		info, err := s.Info(t.Context())
		if err == nil && info.State.Msgs != want {
			return fmt.Errorf("%d of %d", info.State.Msgs, want)
		}
		return err
	})
}
