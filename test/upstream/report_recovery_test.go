package upstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A replica that lacks messages at its start, and finds no leader for 5 s, never ends its recovery. Seen with nats-server 2.15.3 and
// 2.15.4.
//
// Steps:
//  1. Publish 10 messages to a stream with three replicas, and stop all servers with SIGTERM, so that each has a Raft snapshot.
//  2. Remove the stream's messages on s2. That stands for a crash while s2 was catching up from a snapshot.
//  3. Start s1 and s2. They elect no leader for the stream, because s2 does not vote. Wait until it logs "catchup aborted, no leader".
//  4. Start s0, and wait until s2 has copied all messages.
//  5. Make s2 the stream's leader, and delete a message.
//
// Expected: the request gets its response.
//
// Actual: all replicas delete the message, but there is no response until s2 restarts. By the source, the same holds for a purge, and
// s2 makes no Raft snapshot, so that its log grows.
//
// Source: monitorStream (jetstream_cluster.go) clears isRecovering when it pops a nil entry from the apply queue. After
// errCatchupAbortedNoLeader it calls DrainAndReplaySnapshot (raft.go) and leaves the popped entries, which discards that nil entry.
func TestReplicaThatStartsWithoutLeaderNeverEndsRecovery(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const stream = "S"
	c := startReportCluster(t)
	c.putStream(jetstream.StreamConfig{Name: stream})
	c.publish(stream, 1, published, nil)
	c.countMessages(stream, published)
	for server := range c.cmds {
		c.stop(server)
	}
	if err := os.RemoveAll(filepath.Join(c.store(2), "jetstream/BUS/streams", stream, "msgs")); err != nil {
		t.Fatal(err)
	}
	c.restart(1)
	c.restart(2)
	cluster.WaitFor(t, time.Minute, "s2 to give up", func() error {
		log, err := os.ReadFile(filepath.Join(c.dir, "log2"))
		if err == nil && !bytes.Contains(log, []byte("catchup aborted, no leader")) {
			err = errors.New("it has not")
		}
		return err
	})
	c.restart(0)
	c.client = c.js(0)
	c.countMessages(stream, published)

	if err := c.deleteMessageUnder(0, stream, 1); err != nil {
		t.Fatalf("s0 has started normally, and does not respond: %v", err)
	}
	if err := c.deleteMessageUnder(2, stream, 2); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("s2 responds with %v: it has ended its recovery", err)
	}
	if counts := c.countMessages(stream, published); counts != [3]int{8, 8, 8} {
		t.Fatalf("the replicas have %v messages: more than the response is lost", counts)
	}
	c.stop(2)
	c.restart(2)
	if err := c.deleteMessageUnder(2, stream, 3); err != nil {
		t.Errorf("s2 does not respond after its restart either: %v", err)
	}
}

// deleteMessageUnder makes a server the leader of a stream, asks it to delete a message, and waits 10 s for the response.
func (c reportCluster) deleteMessageUnder(leader int, stream string, seq uint64) error {
	c.t.Helper()
	c.electForStream(leader, stream)
	var s jetstream.Stream
	c.retry("the stream", func(ctx context.Context) (err error) {
		s, err = c.client.Stream(ctx, stream)
		return err
	})
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	return s.DeleteMsg(ctx, seq)
}

// A server whose store directory is exchanged while it runs writes its index into the other store when it stops. At the next start it
// believes that index, which hides intact messages. This happens if a server has started before its disk was mounted. Seen with
// nats-server 2.15.3 and 2.15.4, on a single server.
//
// Steps:
//  1. Publish 10 messages to a stream, stop the server, and move its store_dir away.
//  2. Start the server, and create the stream again, as a program does at its start or a cluster by itself.
//  3. Put the first store_dir back in place, as mounting the disk does.
//  4. Stop the server with SIGTERM, and start it.
//
// Expected: the stream has its 10 messages, as it does after SIGKILL in step 4, or the server reports an error.
//
// Actual: the stream is empty. Its block 1.blk is unchanged, and the messages are back if index.db is removed.
//
// Source: _writeFullState (filestore.go) writes index.db by its path. For an empty last block, ensureLastChecksumLoaded reads the checksum
// from the file that is at that block's path now. So at the next start it matches, and recoverFullState adopts the other store's state.
func TestStopWritesIndexIntoExchangedStore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	t.Run("SIGKILL", func(t *testing.T) {
		c := startOnExchangedStore(t)
		c.kill(0)
		c.wantMessagesAfterStart(published)
	})
	t.Run("SIGTERM", func(t *testing.T) {
		c := startOnExchangedStore(t)
		c.stop(0)
		c.wantMessagesAfterStart(0)
		c.stop(0)
		if err := os.Remove(filepath.Join(c.store(0), "jetstream/BUS/streams", exchangedStream, "msgs/index.db")); err != nil {
			t.Fatal(err)
		}
		c.wantMessagesAfterStart(published)
	})
}

const exchangedStream = "S"

// startOnExchangedStore takes the steps 1 to 3.
func startOnExchangedStore(t *testing.T) reportCluster {
	t.Helper()
	c := reportCluster{servers: start(t, 1, "")}
	createStream := func() {
		c.client = c.js(0)
		c.retry("the stream", func(ctx context.Context) error {
			_, err := c.client.CreateStream(ctx, jetstream.StreamConfig{Name: exchangedStream, Subjects: []string{exchangedStream + ".*"}})
			return err
		})
	}
	move := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	disk := filepath.Join(c.dir, "disk")
	createStream()
	c.publish(exchangedStream, 1, published, nil)
	c.stop(0)
	move(c.store(0), disk)
	c.restart(0)
	createStream()
	move(c.store(0), filepath.Join(c.dir, "covered"))
	move(disk, c.store(0))
	return c
}

func (c reportCluster) wantMessagesAfterStart(want uint64) {
	c.t.Helper()
	c.restart(0)
	js := c.js(0)
	var s jetstream.Stream
	c.retry("the stream", func(ctx context.Context) (err error) {
		s, err = js.Stream(ctx, exchangedStream)
		return err
	})
	if got := s.CachedInfo().State.Msgs; got != want {
		c.t.Fatalf("the stream has %d messages, want %d", got, want)
	}
}

// store returns the store_dir of a server.
func (s *servers) store(i int) string { return filepath.Join(s.dir, fmt.Sprint("store", i)) }
