package upstream

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A server that is stopped while it replays its metadata permanently forgets consumers.
//
// Steps: create replicated streams with one consumer each, kill s2, and start it. Send it SIGTERM as soon as it has
// started its first stream, and start it again.
//
// Expected: s2 runs all the consumers. Actual: some or all are missing, although s2 reports itself as healthy.
//
// Source: in jetstream_cluster.go, processConsumerAssignment does nothing during a shutdown. monitorCluster then ends the
// replay with a snapshot of the assignments in memory, and compacts the log.
//
// monitoring.CanStopCleanly avoids such a stop. It relies on /healthz not mentioning the "meta leader" until the replay has ended.
func TestStopDuringMetadataReplayLosesConsumers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startReportCluster(t)

	// The replay is short, so the signal may come too late. Each round makes it longer.
	const streamsPerRound = 30
	for streams := 0; streams < 5*streamsPerRound; {
		for range streamsPerRound {
			name := fmt.Sprint("S", streams)
			c.putStream(jetstream.StreamConfig{Name: name})
			c.putConsumer(name, "")
			streams++
		}
		c.retry("s2 to run all streams and consumers", func(ctx context.Context) error {
			if groups := c.countRaftGroups(ctx, 2); groups != 2*streams {
				return fmt.Errorf("it has %d Raft groups", groups)
			}
			return nil
		})

		c.kill(2)
		c.restart(2)
		c.waitForRaftGroups(2, 1)
		healthDuringReplay := c.metadataProblem(t.Context(), 2)
		c.stop(2)

		c.restart(2)
		c.waitForCurrentMetadata(2)
		if groups := c.countRaftGroups(t.Context(), 2); groups < 2*streams {
			t.Logf("s2 runs %d of %d streams and consumers", groups, 2*streams)
			if healthDuringReplay == "" || strings.Contains(healthDuringReplay, "meta leader") {
				t.Errorf("during the replay, /healthz said %q", healthDuringReplay)
			}
			return
		}
	}
	t.Error("s2 has kept its consumers every time")
}

// The same stop is harmless once the replay has ended, while the server applies the changes that it has missed. The catch-up run
// relies on that. It isn't harmless with meta_compact_sync, which takes every snapshot from memory, so unibusctl rejects that setting.
func TestStopWhileApplyingMissedMetadata(t *testing.T) {
	tier.Long(t)
	t.Parallel()

	t.Run("loses nothing by default", func(t *testing.T) {
		t.Parallel()
		c := startReportCluster(t)
		groups := c.stopWhileApplyingMissedMetadata()

		cluster.WaitFor(t, time.Minute, "s2 to run all streams and consumers", func() error {
			if got := c.countRaftGroups(t.Context(), 2); got != groups {
				return fmt.Errorf("it runs %d of %d", got, groups)
			}
			return nil
		})
	})

	t.Run("loses consumers with meta_compact_sync", func(t *testing.T) {
		t.Parallel()
		s := start(t, 3, "http: $MONITOR\njetstream { store_dir: '$STORE', sync_interval: always, meta_compact_sync: true }\n")
		c := reportCluster{s, s.js(0)}
		groups := c.stopWhileApplyingMissedMetadata()

		c.waitForCurrentMetadata(2)
		if c.countRaftGroups(t.Context(), 2) == groups {
			t.Error("s2 has kept its consumers")
		}
	})
}

// unibus decides by these answers of /healthz how to stop a server. The server's unit also relies on SIGUSR1 not stopping it.
func TestHealthCheckRevealsTheReplay(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startReportCluster(t)
	c.putStream(jetstream.StreamConfig{Name: "S"})
	waitForProblem := func(text string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, "/healthz to say: "+text, func() error {
			if problem := c.metadataProblem(t.Context(), 0); !strings.Contains(problem, text) {
				return errors.New(problem)
			}
			return nil
		})
	}

	// After its replay, a server that has lost the others mentions the leader.
	c.waitForCurrentMetadata(0)
	c.signal(0, syscall.SIGUSR1)
	c.kill(1)
	c.kill(2)
	waitForProblem("meta leader")

	// A client keeps the server in lame duck mode for a while.
	c.signal(0, syscall.SIGUSR2)
	waitForProblem("failed to be ready for connections")
	c.kill(0)

	// Without a route, the replay doesn't begin.
	c.restart(0)
	waitForProblem("still recovering")
	cluster.Hold(t, 3*time.Second, "the replay to wait", func() error {
		if problem := c.metadataProblem(t.Context(), 0); !strings.Contains(problem, "still recovering") {
			return errors.New(problem)
		}
		return nil
	})
}

// stopWhileApplyingMissedMetadata creates streams and consumers while s2 is down, and restarts s2 while it's starting them. It
// returns the number of streams and consumers in the cluster.
func (c reportCluster) stopWhileApplyingMissedMetadata() (groups int) {
	c.putStream(jetstream.StreamConfig{Name: "FIRST"})
	c.countMessages("FIRST", 0)
	c.stop(2)

	const streams = 60
	for n := range streams {
		name := fmt.Sprint("S", n)
		c.putStream(jetstream.StreamConfig{Name: name})
		c.putConsumer(name, "")
	}

	c.restart(2)
	c.waitForRaftGroups(2, 2)
	if c.countRaftGroups(c.t.Context(), 2) > streams {
		tier.GiveUp(c.t, "s2 had started all its streams before it could be stopped")
	}
	c.stop(2)

	c.restart(2)
	return 1 + 2*streams
}

func (c reportCluster) waitForCurrentMetadata(server int) {
	c.t.Helper()
	c.retry(fmt.Sprintf("s%d to be healthy", server), func(ctx context.Context) error {
		if problem := c.metadataProblem(ctx, server); problem != "" {
			return errors.New(problem)
		}
		return nil
	})
}

// waitForRaftGroups returns as soon as a starting server runs at least this many streams and consumers.
func (c reportCluster) waitForRaftGroups(server, groups int) {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()

	for c.countRaftGroups(ctx, server) < groups {
		if cluster.Wait(ctx, time.Millisecond); ctx.Err() != nil {
			tier.GiveUp(c.t, "s%d has started too few streams", server)
		}
	}
}

// countRaftGroups returns how many replicated streams and consumers a server runs, or 0 if it doesn't respond.
func (c reportCluster) countRaftGroups(ctx context.Context, server int) int {
	var groupsByAccount map[string]map[string]any
	_ = c.readMonitor(ctx, server, "/raftz?acc=BUS", &groupsByAccount)
	return len(groupsByAccount["BUS"])
}

// metadataProblem returns why a server's metadata isn't current, or "" if it is.
func (c reportCluster) metadataProblem(ctx context.Context, server int) string {
	var health struct{ Error string }
	if err := c.readMonitor(ctx, server, "/healthz?js-meta-only=true", &health); err != nil {
		return err.Error()
	}
	return health.Error
}
