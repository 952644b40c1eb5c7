package upstream

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The faults in this file have one cause. The settings of streams and consumers travel in the meta group's Raft log, and messages in
// the stream's. Nothing orders the two, yet each replica decides by its own settings what it keeps. A replica is called short here if
// it is current and has the same last sequence as the others, but fewer messages. Seen with nats-server 2.15.3 and 2.15.4.

// published is the number of messages that each stream gets after its change.
const published = 10

// change is a change of settings, after which a stream keeps messages on NAME.new that it did not keep before.
type change struct {
	before, after func(c reportCluster, stream string)
}

var (
	raisedLimit = change{
		before: func(c reportCluster, stream string) {
			c.putStream(jetstream.StreamConfig{Name: stream, MaxMsgs: 2})
			c.putConsumer(stream, stream+".*")
		},
		after: func(c reportCluster, stream string) { c.putStream(jetstream.StreamConfig{Name: stream, MaxMsgs: 1000}) },
	}
	addedConsumer = change{
		before: func(c reportCluster, stream string) {
			c.putStream(jetstream.StreamConfig{Name: stream, Retention: jetstream.InterestPolicy})
		},
		after: func(c reportCluster, stream string) { c.putConsumer(stream, stream+".*") },
	}
	widenedFilter = change{
		before: func(c reportCluster, stream string) {
			c.putStream(jetstream.StreamConfig{Name: stream, Retention: jetstream.InterestPolicy})
			c.putConsumer(stream, stream+".old")
		},
		after: func(c reportCluster, stream string) { c.putConsumer(stream, stream+".*") },
	}
)

// absence is a way in which s2 is away for some seconds.
type absence struct {
	leave, comeBack func(c reportCluster)
}

var (
	paused = absence{
		leave:    func(c reportCluster) { c.signal(2, syscall.SIGSTOP) },
		comeBack: func(c reportCluster) { c.signal(2, syscall.SIGCONT) },
	}
	restarted = absence{
		leave:    func(c reportCluster) { c.stop(2) },
		comeBack: func(c reportCluster) { c.restart(2) },
	}
)

// makeShortReplica returns a stream of which s0 and s1 have all published messages, and s2 has fewer. Whether s2 applies a change or
// the later messages first is a race. So this changes many streams, whose changes wait for each other, and tries again if need be.
func (c reportCluster) makeShortReplica(change change, away absence) (stream string) {
	c.t.Helper()
	const rounds, streamsPerRound = 5, 12
	for round := range rounds {
		var streams, short []string
		for n := range streamsPerRound {
			streams = append(streams, fmt.Sprintf("S%d_%d", round, n))
			change.before(c, streams[n])
			c.countMessages(streams[n], 0) // s2 has the stream
		}
		away.leave(c)
		for _, stream := range streams {
			change.after(c, stream)
		}
		for _, stream := range streams {
			c.publish(stream, 1, published, nil)
		}
		away.comeBack(c)
		for _, stream := range streams {
			if counts := c.countMessages(stream, published); counts[0] == published && counts[1] == published && counts[2] < published {
				short = append(short, stream)
			}
		}
		c.t.Logf("round %d: s2 is short in %d of %d streams", round+1, len(short), len(streams))
		if len(short) > 0 {
			return short[len(short)-1]
		}
	}
	c.t.Fatalf("s2 has all messages of %d streams: the server may have learnt to apply settings and messages in order", rounds*streamsPerRound)
	return ""
}

// A follower that was away applies messages under the settings from before they were published, and loses them for good.
//
// Steps:
//  1. Create streams with three replicas: with max_msgs 2, or with interest retention and no consumer for NAME.new.
//  2. Pause s2 with SIGSTOP, or stop it with SIGTERM.
//  3. Raise max_msgs to 1000, add a consumer, or widen the consumer's filter. Wait for the response.
//  4. Publish 10 messages on NAME.new, and wait for their acknowledgements.
//  5. Resume or start s2.
//
// Expected: all replicas have 10 messages.
//
// Actual: s2 has the last sequence 10, but fewer messages, mostly 2 or none. The leader reports it as current, and it stays short.
//
// Source: monitorStream applies the stream's log, and monitorCluster the meta log, each at its own pace (jetstream_cluster.go).
// processJetStreamMsgWithBatch (stream.go) then computes noInterest from the consumers that this server has so far, and
// enforceMsgLimit (filestore.go) uses the limit that it has so far.
func TestFollowerAppliesMessagesUnderOldSettings(t *testing.T) {
	tier.Long(t)
	changes := map[string]change{"raised limit": raisedLimit, "added consumer": addedConsumer, "widened filter": widenedFilter}
	absences := map[string]absence{"paused": paused, "restarted": restarted}
	for changeName, change := range changes {
		for absenceName, away := range absences {
			t.Run(changeName+", "+absenceName, func(t *testing.T) {
				c := startReportCluster(t)
				stream := c.makeShortReplica(change, away)
				c.electForStream(0, stream)
				c.waitUntilCurrent(stream)
				cluster.Hold(t, 3*time.Second, "s2 stays short", func() error {
					state, err := c.readReplica(t.Context(), 2, stream)
					if err == nil && state.Messages == published {
						err = fmt.Errorf("it has got the messages of %s after all", stream)
					}
					return err
				})
			})
		}
	}
}

// waitUntilCurrent waits until the leader of a stream reports both followers as current.
func (c reportCluster) waitUntilCurrent(stream string) {
	c.t.Helper()
	c.retry("current followers", func(ctx context.Context) error {
		s, err := c.client.Stream(ctx, stream)
		if err != nil {
			return err
		}
		for _, follower := range s.CachedInfo().Cluster.Replicas {
			if !follower.Current {
				return fmt.Errorf("%s is not current", follower.Name)
			}
		}
		return nil
	})
}

// A consumer that a short replica leads skips acknowledged messages, although the stream's leader has them.
//
// Steps:
//  1. Make s2 short as in TestFollowerAppliesMessagesUnderOldSettings. s0 leads the stream, and has the messages 1 to 10.
//  2. Make s2 the leader of the consumer, as any election can.
//  3. Publish message 11. Fetch and acknowledge all messages.
//  4. Make s0 the leader of the consumer.
//
// Expected: the consumer delivers the messages 1 to 11.
//
// Actual: it delivers only those that s2 has, without an error or advisory. Under s0 it has nothing pending either.
//
// Source: getNextMsg (consumer.go) reads the local store, in which a missing message counts as deleted. The new position is replicated.
func TestConsumerOfShortReplicaSkipsMessages(t *testing.T) {
	tier.Long(t)
	for name, change := range map[string]change{"limits": raisedLimit, "interest": addedConsumer} {
		t.Run(name, func(t *testing.T) {
			const last = published + 1
			c := startReportCluster(t)
			stream := c.makeShortReplica(change, paused)
			c.electForStream(0, stream)
			c.electForConsumer(2, stream)
			c.publish(stream, last, last, nil)
			counts := c.countMessages(stream, last)
			delivered := c.consumeUpTo(stream, last)
			t.Logf("the replicas had %v messages, and the consumer has delivered %v", counts, delivered)
			if counts[0] != last || len(delivered) != counts[2] {
				t.Fatal("the consumer has not skipped what s2 lacks")
			}
			c.electForConsumer(0, stream)
			cluster.WaitFor(t, time.Minute, "the skipped messages to count as acknowledged", func() error {
				consumer, err := c.client.Consumer(t.Context(), stream, consumerName)
				if err != nil {
					return err
				}
				if info := consumer.CachedInfo(); info.NumPending > 0 || info.AckFloor.Stream != last {
					return fmt.Errorf("%d are pending, and the floor is %d", info.NumPending, info.AckFloor.Stream)
				}
				return nil
			})
		})
	}
}

// consumeUpTo fetches and acknowledges messages until it has the last one, and returns their sequences.
func (c reportCluster) consumeUpTo(stream string, last uint64) (delivered []uint64) {
	c.t.Helper()
	cluster.WaitFor(c.t, time.Minute, "the last message", func() error {
		consumer, err := c.client.Consumer(c.t.Context(), stream, consumerName)
		if err != nil {
			return err
		}
		for !slices.Contains(delivered, last) {
			m, err := consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
			if err != nil {
				return err
			}
			metadata, err := m.Metadata()
			if err != nil {
				return err
			}
			if err := m.DoubleAck(c.t.Context()); err != nil {
				return err
			}
			delivered = append(delivered, metadata.Sequence.Stream)
		}
		return nil
	})
	return delivered
}

// A short leader makes a complete follower delete acknowledged messages. No file is damaged, unlike in TestDamageSpreadsFromALeader.
//
// Steps:
//  1. Make s2 short as in TestFollowerAppliesMessagesUnderOldSettings, and make it the stream's leader, as any election can.
//  2. Stop s1, which has all messages.
//  3. Publish 20 MB, so that the leader replaces its log by a snapshot.
//  4. Start s1.
//
// Expected: s1 keeps its messages, which nobody has deleted and no limit removes.
//
// Actual: s1 deletes those that s2 lacks, and only s0 still has them. The same steps with s0 would remove the last copy.
//
// Source: processSnapshotDeletes (jetstream_cluster.go) compacts the store up to the snapshot's first sequence, and adopts its deletes.
func TestShortLeaderShortensFollower(t *testing.T) {
	tier.Long(t)
	const last = published + 80
	c := startReportCluster(t)
	stream := c.makeShortReplica(raisedLimit, paused)
	c.electForStream(2, stream)
	c.stop(1)
	incompressible := make([]byte, 250_000)
	_, _ = rand.Read(incompressible) // it never fails
	c.publish(stream, published+1, last, incompressible)
	c.electForStream(2, stream) // a slow machine may have caused an election
	c.restart(1)
	counts := c.countMessages(stream, last)
	t.Logf("the replicas have %v messages", counts)
	if counts[0] != last || counts[1] == last || counts[1] != counts[2] {
		t.Error("s1 has not taken over the loss of s2")
	}
}

// A server that has crashed replays old messages under newer settings, and so brings back messages that a limit had removed. So the
// replica with more messages is not always the right one. This needs sync_interval: always, and is no race.
//
// Steps:
//  1. Create a stream with three replicas and max_msgs 2, and publish 10 messages. Each replica has the messages 9 and 10.
//  2. Raise max_msgs to 1000, and publish message 11.
//  3. Kill s2 with SIGKILL, and start it again.
//
// Expected: all replicas have the messages 9 to 11.
//
// Actual: s2 has the messages 1 to 11, and serves them when it leads.
//
// Source: prepareStreamRecovery (jetstream_cluster.go) truncates the store to the last Raft snapshot. The log since then is applied
// under the newest settings, and has no entry for what a limit has removed.
func TestReplayUnderWiderSettingsRevivesMessages(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const stream, last = "S", published + 1
	c := startReportCluster(t)
	raisedLimit.before(c, stream)
	c.electForStream(0, stream)
	c.publish(stream, 1, published, nil)
	c.countMessages(stream, published)
	raisedLimit.after(c, stream)
	c.waitForMaxMsgs(stream, 1000)
	c.publish(stream, last, last, nil)
	if counts := c.countMessages(stream, last); counts != [3]int{3, 3, 3} {
		t.Fatalf("before the crash, the replicas have %v messages", counts)
	}
	c.kill(2)
	c.restart(2)
	c.electForStream(2, stream) // it has replayed its log
	if counts := c.countMessages(stream, last); counts != [3]int{3, 3, last} {
		t.Fatalf("the replicas have %v messages: s2 has not revived the removed ones", counts)
	}
	cluster.WaitFor(t, time.Minute, "the removed message 1", func() error {
		s, err := c.client.Stream(t.Context(), stream)
		if err == nil {
			_, err = s.GetMsg(t.Context(), 1)
		}
		return err
	})
}

// waitForMaxMsgs waits until all servers have applied this limit of a stream.
func (c reportCluster) waitForMaxMsgs(stream string, want int64) {
	c.t.Helper()
	c.retry("the new limit", func(ctx context.Context) error {
		for server := range c.cmds {
			state, err := c.readReplica(ctx, server, stream)
			if err != nil {
				return err
			}
			if state.maxMsgs != want {
				return fmt.Errorf("s%d has the limit %d", server, state.maxMsgs)
			}
		}
		return nil
	})
}
