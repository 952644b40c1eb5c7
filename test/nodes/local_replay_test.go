package nodes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	interestStreams = 30
	stopsPerWay     = 10
)

// No way of stopping a local cluster's server makes it forget consumers, even in the middle of its metadata replay.
func TestLocalStopsDuringTheReplayKeepConsumers(t *testing.T) {
	tier.Long(t, tier.Heavy)
	t.Parallel()
	c := startReplayingCluster(t)

	restart, up := []string{"local", "restart", "n3"}, []string{"local", "up"}
	signal := func(s syscall.Signal) func(*exec.Cmd) {
		return func(starter *exec.Cmd) { team.NoError(c.T, starter.Process.Signal(s)) }
	}
	command := func(args ...string) func(*exec.Cmd) {
		return func(*exec.Cmd) { c.run(args...) }
	}
	for _, way := range []stopWay{
		{"Ctrl-C", up, signal(syscall.SIGINT), restart},
		{"closed terminal", up, signal(syscall.SIGHUP), restart},
		{"container or service", []string{"local", "up", "--foreground"}, signal(syscall.SIGTERM), restart},
		{"restart", restart, command(restart...), up},
		{"supervisor", restart, command("local", "node", "server", "n3", "stop"), restart},
		{"disk guard", restart, c.swapStore, []string{"cluster", "accept-disk", "n3", "--yes"}},
		{"down", restart, command("local", "down"), up},
	} {
		t.Run(way.name, func(sub *testing.T) {
			c.T = sub
			defer func() { c.T = t }()

			for hits, misses := 0, 0; hits < stopsPerWay; {
				if c.stopDuringReplay(way) {
					hits++
				} else if misses++; misses > 2*stopsPerWay {
					tier.GiveUp(sub, "only %d stops have come during the replay", hits)
				}
				c.run(way.resume...)
				c.wantAllConsumers()
				sub.Logf("%d stops during the replay, %d after it", hits, misses)
			}
		})
	}

	c.run(up...)
	for n := range interestStreams {
		c.retry("the message in a stream", func(ctx context.Context) error {
			s, err := c.js.Stream(ctx, fmt.Sprint("S", n))
			if err == nil && s.CachedInfo().State.Msgs != 1 {
				err = fmt.Errorf("S%d has %+v", n, s.CachedInfo().State)
			}
			return err
		})
	}
}

// stopWay is a way of stopping the server of n3.
type stopWay struct {
	name   string
	start  []string // the arguments of the unibusctl command that starts the server
	stop   func(starter *exec.Cmd)
	resume []string // those of the command that starts it again afterwards
}

// replayingCluster is a local cluster with interest streams, each of which has a consumer and a message.
type replayingCluster struct {
	*youngCluster
	js       jetstream.JetStream
	monitors []string
}

func startReplayingCluster(t *testing.T) *replayingCluster {
	t.Helper()
	c := &replayingCluster{youngCluster: &youngCluster{LocalRunner: cluster.NewLocalRunner(t)}}
	c.run("local", "up")

	// After a catch-up run, the real server has nothing new to save, and so nothing to forget.
	appendTo(t, filepath.Join(c.Dir, "nodes.env"), "CATCH_UP=off\n")
	c.run("local", "up")
	c.run("account", "add", "shop", "--streams", "50", "--yes")
	tokenFile := filepath.Join(c.Home, "token")
	c.run("token", "create", "worker", "--account", "shop", "--out", tokenFile)
	token, err := os.ReadFile(tokenFile)
	team.NoError(t, err)

	described := c.Describe()
	for _, node := range described.Nodes {
		c.monitors = append(c.monitors, node.MonitorURL)
	}
	nc, err := nats.Connect(described.NATSURLs[0], nats.RootCAs(described.CA), nats.Token(strings.TrimSpace(string(token))),
		nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.RetryOnFailedConnect(true),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})) // the stops break the connection
	team.NoError(t, err)
	t.Cleanup(nc.Close)
	c.js, err = jetstream.New(nc)
	team.NoError(t, err)

	for n := range interestStreams {
		name := fmt.Sprint("S", n)
		c.retry("stream "+name, func(ctx context.Context) error {
			if _, err := c.js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: 3, Retention: jetstream.InterestPolicy}); err != nil {
				return err
			}
			if _, err := c.js.CreateOrUpdateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: "c"}); err != nil {
				return err
			}
			_, err := c.js.Publish(ctx, name, nil, jetstream.WithMsgID("first"))
			return err
		})
	}
	return c
}

func (c *replayingCluster) retry(what string, call func(context.Context) error) {
	c.T.Helper()
	cluster.WaitFor(c.T, 2*time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
		defer cancel()
		return call(ctx)
	})
}

// stopDuringReplay crashes n3, starts it, and pauses its server at the first stream that it starts. It then stops the server in the given
// way, and reports whether the replay was still unfinished.
func (c *replayingCluster) stopDuringReplay(way stopWay) bool {
	t := c.T
	t.Helper()

	// A server only saves its metadata if the log has new entries.
	c.retry("a change of the metadata", func(ctx context.Context) error {
		_, err := c.js.UpdateConsumer(ctx, "S0", jetstream.ConsumerConfig{Durable: "c", Description: time.Now().String()})
		return err
	})
	c.wantAllConsumers()
	old := c.Processes()["n3/nats"]
	c.Must(0, "kill", "n3")
	logFile := filepath.Join(c.Dir, "n3", "log", "nats.log")
	team.NoError(t, os.Truncate(logFile, 0))

	starter := c.CLICommand(c.Home, way.start...)
	team.NoError(t, starter.Start())
	server := c.pauseAtFirstStream(old)
	way.stop(starter)
	_ = starter.Wait() // it may have been interrupted
	cluster.WaitFor(t, time.Minute, "the server to exit", func() error {
		if server.Alive() {
			return errors.New("it runs")
		}
		return nil
	})

	// The replay ends with a snapshot. A later server may have continued the log.
	log, err := os.ReadFile(logFile)
	team.NoError(t, err)
	for line := range strings.Lines(string(log)) {
		if strings.HasPrefix(line, fmt.Sprintf("[%d]", server.PID)) && strings.Contains(line, "snapshot starting") {
			return false
		}
	}
	return true
}

// pauseAtFirstStream waits for the successor of the old server, and pauses it as soon as it runs one of the streams.
func (c *replayingCluster) pauseAtFirstStream(old cluster.Process) cluster.Process {
	ctx, cancel := context.WithTimeout(c.T.Context(), 3*time.Minute)
	defer cancel()

	server := old
	for server == old || server.PID == 0 || c.countGroups(ctx, 3) == 0 {
		if cluster.Wait(ctx, time.Millisecond); ctx.Err() != nil {
			tier.GiveUp(c.T, "n3 has started no stream")
		}
		if server == old || server.PID == 0 {
			server = c.Processes()["n3/nats"]
		}
	}
	team.NoError(c.T, server.Signal(syscall.SIGSTOP))
	return server
}

// swapStore moves the store of n3 away until its guard has killed the server.
func (c *replayingCluster) swapStore(*exec.Cmd) {
	server := c.Processes()["n3/nats"]
	store := filepath.Join(c.Dir, "n3", "state", "jetstream")
	cluster.WaitReady(c.T, time.Minute, "the start of the guard and the services", func() error {
		if !c.Processes()["n3/membership"].Alive() {
			return errors.New("unibusctl is still starting them")
		}
		return nil
	})

	team.NoError(c.T, os.Rename(store, store+".moved"))
	cluster.WaitFor(c.T, time.Minute, "the guard to kill the server", func() error {
		if server.Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	team.NoError(c.T, errors.Join(os.RemoveAll(store), os.Rename(store+".moved", store)))
}

// wantAllConsumers checks each server as soon as its metadata is current. Waiting any longer would let a repair hide a loss.
func (c *replayingCluster) wantAllConsumers() {
	c.T.Helper()
	for _, node := range []int{3, 2, 1} {
		groups := 0
		c.retry("current metadata", func(ctx context.Context) error {
			var health struct{ Status, Error string }
			if err := c.readMonitor(ctx, node, "/healthz?js-meta-only=true", &health); err != nil || health.Status != "ok" {
				return errors.Join(err, errors.New(health.Error))
			}
			if groups = c.countGroups(ctx, node); groups == 0 {
				return errors.New("no response")
			}
			return nil
		})
		if groups != 2*interestStreams {
			c.T.Fatalf("n%d runs %d of %d streams and consumers", node, groups, 2*interestStreams)
		}
	}
}

// countGroups returns how many of the streams and consumers a node runs, or 0 if it doesn't respond.
func (c *replayingCluster) countGroups(ctx context.Context, node int) int {
	var groupsByAccount map[string]map[string]struct{}
	_ = c.readMonitor(ctx, node, "/raftz?acc=APP_shop", &groupsByAccount)
	return len(groupsByAccount["APP_shop"])
}

func (c *replayingCluster) readMonitor(ctx context.Context, node int, path string, result any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.monitors[node-1]+path, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	return json.NewDecoder(response.Body).Decode(result)
}
