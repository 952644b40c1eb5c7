package upstream

import (
	"context"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// Of two restored replicas, the one that has received the archive has its own time of creation. Scaling down keeps the leader, with the
// consumers. If that is the other replica, all later ones get its time. A restore relies on that (streamio/handover.go); otherwise a
// stream that sources a restored one would get all its messages again after an election.
func TestHandedOverRestoreHasOneCreationTime(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := startReportCluster(t)
	c.putStream(jetstream.StreamConfig{Name: "FIRST"})
	chunks := beginRestore(t, c.client.Conn(), "JOBS", "limits", 2)
	for _, chunk := range []string{string(archiveOfJobs(t, "JOBS", map[string]int{"worker": 2})), ""} {
		if err := callAPI(c.client.Conn(), chunks, chunk, nil); err != nil {
			t.Fatal(err)
		}
	}
	uploader := c.waitForJobs(2)
	c.electForStream(int(uploader.Cluster.Replicas[0].Name[1]-'0'), "JOBS")
	follower := c.waitForJobs(2)
	if follower.Created.Equal(uploader.Created) {
		t.Error("both replicas have one time of creation, so a restore may no longer need its handover")
	}
	scale := func(replicas int) *jetstream.StreamInfo {
		config := follower.Config
		config.Replicas = replicas
		c.retry("other replicas", func(ctx context.Context) error {
			_, err := c.client.UpdateStream(ctx, config)
			return err
		})
		return c.waitForJobs(replicas)
	}
	if kept := scale(1).Cluster.Leader; kept != follower.Cluster.Leader {
		t.Fatalf("%s is kept, and %s has led", kept, follower.Cluster.Leader)
	}
	scale(3)
	for server := range 3 {
		c.electForStream(server, "JOBS")
		if created := c.waitForJobs(3).Created; !created.Equal(follower.Created) {
			t.Errorf("s%d has the time %s, want %s", server, created, follower.Created)
		}
	}
}

// waitForJobs waits until so many servers have the three messages of JOBS, and its worker has one left.
func (c reportCluster) waitForJobs(replicas int) (info *jetstream.StreamInfo) {
	c.t.Helper()
	c.retry(fmt.Sprint(replicas, " replicas"), func(ctx context.Context) error {
		whole := 0
		for server := range 3 {
			if state, _ := c.readReplica(ctx, server, "JOBS"); state.Messages == 3 {
				whole++
			}
		}
		stream, err := c.client.Stream(ctx, "JOBS")
		if err != nil {
			return err
		}
		info = stream.CachedInfo()
		worker, err := stream.Consumer(ctx, "worker")
		if err != nil {
			return err
		}
		if left := worker.CachedInfo().NumPending; whole != replicas || left != 1 || len(info.Cluster.Replicas) != replicas-1 {
			return fmt.Errorf("%d are whole, and the worker has %d left: %+v", whole, left, info.Cluster)
		}
		return nil
	})
	return info
}
