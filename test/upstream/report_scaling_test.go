package upstream

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A restored stream can't be scaled down to one replica and up again on the server that received the upload. Seen with nats-server
// 2.15.3 and 2.15.4.
//
// Steps:
//  1. Restore a stream with three replicas.
//  2. Scale it down to one replica, which keeps the leader.
//  3. Scale it up to three replicas.
//
// Expected: the stream gets three replicas.
//
// Actual: it doesn't get them until that server restarts. No message is lost.
//
// Source: monitorStream (jetstream_cluster.go) only defers clearMonitorRunning if the stream exists when it starts. After a restore it
// calls checkInMonitor without that, so the flag stays set, and the monitor for the new Raft group returns immediately.
func TestRestoredStreamStallsWhenScaledDownAndUp(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startReportCluster(t)
	c.putStream(jetstream.StreamConfig{Name: "FIRST"}) // waits until the cluster is ready
	chunks := beginRestore(t, c.client.Conn(), "JOBS", "limits", 3)
	for _, chunk := range []string{string(archiveOfJobs(t, "JOBS", map[string]int{"worker": 2})), ""} {
		if err := callAPI(c.client.Conn(), chunks, chunk, nil); err != nil {
			t.Fatal(err)
		}
	}
	restored := c.waitForJobs(3)
	uploader, config := int(restored.Cluster.Leader[1]-'0'), restored.Config

	config.Replicas = 1
	c.retry("one replica", func(ctx context.Context) error {
		_, err := c.client.UpdateStream(ctx, config)
		return err
	})
	if kept := c.waitForJobs(1).Cluster.Leader; kept != restored.Cluster.Leader {
		t.Fatalf("%s is kept, but %s received the upload", kept, restored.Cluster.Leader)
	}

	config.Replicas = 3
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := c.client.UpdateStream(ctx, config); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	cluster.Hold(t, 15*time.Second, "no second replica", func() error {
		state, err := c.readReplica(t.Context(), (uploader+1)%3, "JOBS")
		if err != nil && !strings.Contains(err.Error(), "has no stream") {
			return err
		}
		if state.Messages > 0 {
			return errors.New("the messages were copied, so the bug is fixed")
		}
		return nil
	})

	c.stop(uploader)
	c.restart(uploader)
	c.client = c.js(uploader)
	c.waitForJobs(3)
}
