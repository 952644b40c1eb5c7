package rollouts

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Every way of changing a single-machine cluster has the table's outcome for every fault. Throughout, two servers keep
// running, and an application can still store messages.
func TestLocalRolloutPaths(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startLocal(t)
	for _, path := range LocalPaths() {
		for _, fault := range Faults() {
			if !t.Run(path.Name+"/"+string(fault), func(t *testing.T) { c.in(t).check(path, fault) }) {
				return // the cluster's state is unknown
			}
		}
	}
}

// localCluster is a single-machine cluster with an application that stores messages in a replicated stream.
type localCluster struct {
	cluster.LocalRunner
	js jetstream.JetStream
}

func nodeNames() []string { return []string{"n1", "n2", "n3"} }

func startLocal(t *testing.T) localCluster {
	c := localCluster{LocalRunner: *cluster.NewLocalRunner(t)}
	c.must("local up")
	leafBase := cluster.ReservePorts(t)
	for i, node := range nodeNames() {
		external.EditSiteFile(t, c.Dir, "nodes.env", `"`+node+" ", fmt.Sprintf(`"%s leaf=%d `, node, leafBase+i))
	}

	tokenFile := filepath.Join(c.Home, "token")
	c.must("account add shop")
	c.must("token create app --account shop --out " + tokenFile)
	nc, err := nats.Connect(strings.Join(c.Describe().NATSURLs, ","), nats.RootCAs(c.Describe().CA), nats.Token(strings.TrimSpace(c.read(tokenFile))),
		nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond), nats.IgnoreAuthErrorAbort(), nats.RetryOnFailedConnect(true),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})) // restarts break the connection
	team.NoError(t, err)
	t.Cleanup(nc.Close)

	c.js, err = jetstream.New(nc)
	team.NoError(t, err)
	c.retry("the stream", func(ctx context.Context) error {
		_, err := c.js.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
		return err
	})
	return c
}

func (c localCluster) in(t *testing.T) localCluster {
	c.T = t
	return c
}

// check runs one cell of the table, and repairs the cluster afterwards.
func (c localCluster) check(path Path, fault Fault) {
	c.must("cluster wait")
	command, isInEffect := c.prepareChange(path.Name)
	repair := c.cause(fault)
	before := c.runningServers()

	fewestServers := c.watchServers()
	output, err := c.CLICommand(c.Home, strings.Fields(command)...).CombinedOutput()
	c.T.Logf("%s: %v\n%s", command, err, output)
	if fewest := fewestServers(); fewest < 2 {
		c.T.Errorf("only %d servers were running at one point", fewest)
	}

	want := path.Want[fault]
	if wantsSuccess := want == Applied || want == Skipped; wantsSuccess != (err == nil) {
		c.T.Errorf("the command's result is %v, but the change should be %s", err, want)
	}
	culprit := map[Fault]string{BadNATSConf: "nats.conf", BadLocalConf: "local.conf", NodeDown: "n3"}[fault]
	withNodeName := strings.ReplaceAll(string(output), c.Describe().Nodes[2].APIURL, "n3") // cluster reload knows only addresses
	if err != nil && !strings.Contains(withNodeName, culprit) {
		c.T.Errorf("the error doesn't name %s", culprit)
	}
	if err == nil && !isInEffect() {
		c.T.Error("the command has succeeded without making the change")
	}
	c.checkServers(want, before)
	c.retry("a stored message", func(ctx context.Context) error {
		_, err := c.js.Publish(ctx, "ORDERS", nil)
		return err
	})

	repair()
	c.must("local up")
}

// checkServers compares the running servers with those from before a command that should have had the given outcome.
func (c localCluster) checkServers(want Outcome, before map[string]cluster.Process) {
	var ended, lost []string // the nodes whose earlier server has exited, and those among them that have none now
	now := c.runningServers()
	for node, server := range before {
		if !server.Alive() {
			ended = append(ended, node)
		}
		if _, isRunning := now[node]; !isRunning {
			lost = append(lost, node)
		}
	}

	switch {
	case want != StopsAtOne && len(lost) > 0:
		c.T.Errorf("the command has left %v without a server", lost)
	case want == Rejected && len(ended) > 0, (want == RolledBack || want == StopsAtOne) && len(ended) > 1:
		c.T.Errorf("the servers of %v were stopped, but the change should be %s", ended, want)
	case want == Applied || want == RolledBack:
		c.must("cluster wait")
	}
}

// prepareChange returns the command line with which the named path makes a harmless change, and a function that reports
// whether the change has been made.
func (c localCluster) prepareChange(path string) (command string, isInEffect func() bool) {
	before := c.varz()
	hasLoaded := func() bool { return c.varz().ConfigLoadTime.After(before.ConfigLoadTime) }

	switch path {
	case "local up":
		natsConf := filepath.Join(c.Dir, "nats.conf")
		c.write(natsConf, fmt.Sprintf("max_pending: %d\n", before.MaxPending+1))
		return path, func() bool { return c.varz().MaxPending == before.MaxPending+1 }
	case "account add":
		name := "app" + strings.ToLower(rand.Text()[:6])
		return "account add " + name + " --disk 10MB --memory 1MB", hasLoaded
	case "account set --leaves":
		opens := before.Leaf.Port == 0
		return fmt.Sprintf("account set shop --leaves=%t --yes", opens), func() bool { return (c.varz().Leaf.Port != 0) == opens }
	case "local restart":
		return "local restart n1", hasLoaded
	case "pki renew":
		return "pki renew --all --yes", hasLoaded
	case "cluster reload":
		return "cluster reload --yes", hasLoaded
	}
	c.T.Fatalf("no command for the path %q", path)
	return "", nil
}

// cause brings about a fault, and returns the function that undoes its edits.
func (c localCluster) cause(fault Fault) (repair func()) {
	var files []string
	switch fault {
	case NoFault:
	case BadNATSConf:
		files = []string{filepath.Join(c.Dir, "nats.conf")}
	case BadLocalConf:
		for _, node := range nodeNames() {
			files = append(files, filepath.Join(c.Dir, node, "etc/nats/conf.d/local.conf"))
		}
	case NodeDown:
		c.must("local node kill n3")
		c.retry("the other nodes to elect their leaders", func(context.Context) error {
			return c.CLICommand(c.Home, "--direct", "user", "list").Run()
		})
	}

	original := map[string]string{}
	for _, file := range files {
		original[file] = c.read(file)
		c.write(file, original[file]+fmt.Sprintf("log_file: %q\n", filepath.Join(c.Dir, "absent", "nats.log")))
	}
	return func() {
		for file, text := range original {
			c.write(file, text)
		}
	}
}

// watchServers counts the running servers until the returned function is called, which returns the lowest count.
func (c localCluster) watchServers() (stop func() (fewest int)) {
	ctx, cancel := context.WithCancel(c.T.Context())
	fewest := len(nodeNames())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		ticks := time.NewTicker(50 * time.Millisecond)
		defer ticks.Stop()
		for ctx.Err() == nil {
			fewest = min(fewest, len(c.runningServers()))
			<-ticks.C
		}
	})
	return func() int {
		cancel()
		watcher.Wait()
		return fewest
	}
}

// runningServers returns the nats-server processes that are running, by node.
func (c localCluster) runningServers() map[string]cluster.Process {
	running := map[string]cluster.Process{}
	for key, p := range c.Processes() {
		if node, isServer := strings.CutSuffix(key, "/nats"); isServer && p.Alive() {
			running[node] = p
		}
	}
	return running
}

// serverSettings has the fields of a server's VARZ that the changes affect.
type serverSettings struct {
	ConfigLoadTime time.Time `json:"config_load_time"`
	MaxPending     int       `json:"max_pending"`
	Leaf           struct{ Port int }
}

// varz returns the settings of n1, which no fault stops beforehand.
func (c localCluster) varz() (settings serverSettings) {
	c.retry("the settings of n1", func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.Describe().Nodes[0].MonitorURL+"/varz", nil)
		if err != nil {
			return err
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		return errors.Join(json.NewDecoder(response.Body).Decode(&settings), response.Body.Close())
	})
	return settings
}

func (c localCluster) must(line string) {
	c.T.Helper()
	if output, err := c.CLICommand(c.Home, strings.Fields(line)...).CombinedOutput(); err != nil {
		c.T.Fatalf("unibusctl %s: %v\n%s", line, err, output)
	}
}

func (c localCluster) retry(what string, attempt func(context.Context) error) {
	c.T.Helper()
	cluster.WaitFor(c.T, time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(c.T.Context(), 3*time.Second)
		defer cancel()
		return attempt(ctx)
	})
}

// read returns the text of a file, or "" if there is none.
func (c localCluster) read(file string) string {
	text, err := os.ReadFile(file)
	if !errors.Is(err, os.ErrNotExist) {
		team.NoError(c.T, err)
	}
	return string(text)
}

func (c localCluster) write(file, text string) {
	team.NoError(c.T, os.WriteFile(file, []byte(text), 0o600))
}
