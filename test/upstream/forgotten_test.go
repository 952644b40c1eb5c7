package upstream

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/tier"
)

// These tests cover what package assignments of the membership service relies on.

// A change of the metadata leader makes a server that is down need the new leader's snapshot. That spreads a loss of
// consumers from a leader that has forgotten them, and repairs it if the leader has them.
func TestReturningServerAdoptsTheNewLeadersConsumers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startWithForgetfulServer(t)

	c.kill(1)
	c.electForMetadata(2)
	c.restart(1)
	c.waitForCurrentMetadata(1)
	c.wantRaftGroups(1, groupsWithoutConsumer)

	for _, server := range []int{1, 2} {
		c.kill(server)
		c.electForMetadata(3 - server)
		c.electForMetadata(0)
		c.restart(server)
		c.wantRaftGroups(server, groupsWithoutConsumer+1)
	}
	c.wantPosition()
}

// Creating a forgotten consumer again, unchanged, gives it back to every server if the leader has it. It keeps its
// position. The runbook for nodes that have each forgotten different consumers relies on that.
func TestRepeatedCreateRestoresAForgottenConsumer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startWithForgetfulServer(t)

	c.putConsumer("S", "")
	c.wantRaftGroups(2, groupsWithoutConsumer+1)
	c.electForConsumer(2, "S")
	c.wantPosition()
}

// Half a minute after its start, a server deletes the files of the consumers that it has forgotten, and the messages
// that an interest stream kept for them.
func TestServerDeletesTheFilesOfForgottenConsumers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startWithForgetfulServer(t)

	files := filepath.Join(c.dir, "store2", "jetstream", "BUS", "streams", "S", "obs", consumerName)
	if _, err := os.Stat(files); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 2*time.Minute, "the consumer's files and messages to go", func() error {
		replica, err := c.readReplica(t.Context(), 2, "S")
		if _, statErr := os.Stat(files); statErr == nil || replica.Messages > 0 {
			return errors.New("they are there")
		}
		return err
	})
}

// Only a client of the system account can move the metadata leader. An import of the subject doesn't work.
func TestMetadataLeaderIgnoresImportedStepDown(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := start(t, 3, `http: $MONITOR
accounts {
  SYS { users: [ { user: sys, password: sys } ], exports: [ { service: "$JS.API.META.LEADER.STEPDOWN" } ] }
  BUS {
    jetstream: enabled, users: [ { user: bus, password: bus } ]
    imports: [ { service: { account: SYS, subject: "$JS.API.META.LEADER.STEPDOWN" }, to: "step.down" } ]
  }
}
`)
	c := reportCluster{s, s.js(0)}
	c.electForMetadata(0)

	if response, err := c.client.Conn().Request("step.down", nil, 3*time.Second); err == nil {
		t.Errorf("the leader responds with %s", response.Data)
	}
	if log := cluster.Tail(filepath.Join(c.dir, "log0"), 100); !strings.Contains(log, "stepdown request from non-system account") {
		t.Errorf("the request hasn't reached the leader:\n%s", log)
	}
}

// groupsWithoutConsumer is the number of Raft groups of the streams S and LAST.
const groupsWithoutConsumer = 2

// startWithForgetfulServer starts a cluster in which s2 has forgotten the consumer of the interest stream S, and s0 leads
// the metadata. The consumer has acknowledged the first of five messages.
func startWithForgetfulServer(t *testing.T) reportCluster {
	t.Helper()
	c := startReportCluster(t)
	c.putStream(jetstream.StreamConfig{Name: "S", Retention: jetstream.InterestPolicy})
	c.putConsumer("S", "")
	c.wantRaftGroups(2, 2)
	c.publish("S", 1, 5, nil)
	c.retry("the first message", func(ctx context.Context) error {
		consumer, err := c.client.Consumer(ctx, "S", consumerName)
		if err != nil {
			return err
		}
		message, err := consumer.Next(jetstream.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		return message.DoubleAck(ctx)
	})

	c.electForMetadata(0)
	c.putStream(jetstream.StreamConfig{Name: "LAST"})
	c.wantRaftGroups(2, groupsWithoutConsumer+1)
	c.kill(2)
	server := cluster.Command{Path: c.cmds[2].Path, Args: []string{"-c", c.config(2)}, Log: filepath.Join(c.dir, "log2")}
	if !fault.StopDuringReplay(t, filepath.Join(c.dir, "store2"), server) {
		tier.GiveUp(t, "s2 has saved no snapshot:\n%s", cluster.Tail(server.Log, 20))
	}

	c.restart(2)
	c.waitForCurrentMetadata(2)
	c.wantRaftGroups(2, groupsWithoutConsumer)
	return c
}

// electForMetadata makes a server the leader of the metadata.
func (c reportCluster) electForMetadata(server int) {
	c.t.Helper()
	name := fmt.Sprint("s", server)
	system := c.connect(c.t, 0, "sys")
	c.retry(name+" to lead the metadata", func(ctx context.Context) error {
		var jsz struct {
			Meta struct{ Leader string } `json:"meta_cluster"`
		}
		if err := c.readMonitor(ctx, server, "/jsz", &jsz); err != nil || jsz.Meta.Leader == name {
			return err
		}
		_, err := system.RequestWithContext(ctx, "$JS.API.META.LEADER.STEPDOWN", fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, name))
		return errors.Join(fmt.Errorf("%q leads", jsz.Meta.Leader), err)
	})
}

func (c reportCluster) wantRaftGroups(server, want int) {
	c.t.Helper()
	cluster.WaitFor(c.t, time.Minute, fmt.Sprintf("s%d to run %d streams and consumers", server, want), func() error {
		if got := c.countRaftGroups(c.t.Context(), server); got != want {
			return fmt.Errorf("it runs %d", got)
		}
		return nil
	})
}

// wantPosition checks that the consumer of S has acknowledged the first message.
func (c reportCluster) wantPosition() {
	c.t.Helper()
	var info *jetstream.ConsumerInfo
	c.retry("the consumer's position", func(ctx context.Context) error {
		consumer, err := c.client.Consumer(ctx, "S", consumerName)
		if err == nil {
			info = consumer.CachedInfo()
		}
		return err
	})
	if info.AckFloor.Stream != 1 || info.Delivered.Stream != 1 {
		c.t.Errorf("the consumer is at %+v, %+v", info.AckFloor, info.Delivered)
	}
}
