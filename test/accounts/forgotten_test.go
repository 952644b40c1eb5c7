package accounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func reportLimit() time.Duration { return tier.Limit(30*time.Second, 2*time.Minute) }

// A node that has forgotten its consumers reports that, gives up the metadata, and gets them back, including a room's.
// Consumers that were deleted or updated meanwhile stay so. The test logs for how long the node led the metadata.
func TestForgottenConsumersComeBack(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	s := startForgetfulSite(t, 5)
	room := s.prepareRooms(3, 0, 1)[0]
	s.publishToRoom(room, roomLimit)
	createStream(t, s.js, jetstream.StreamConfig{Name: "CHANGED", Replicas: 3}, 0)
	s.putConsumer("CHANGED", jetstream.ConsumerConfig{Durable: "deleted"})
	s.putConsumer("CHANGED", jetstream.ConsumerConfig{Durable: "updated"})

	s.forget(1)
	s.leadMetadataFrom(1)
	began := time.Now()
	s.startServices(1)
	cluster.WaitWithin(t, reportLimit(), "n1 to report its loss", func() error { return s.reportsLoss(t.Context(), 1) })
	t.Logf("n1 reported its loss %s after its services were started", time.Since(began).Round(time.Millisecond))
	s.waitForOtherLeader(1)
	t.Logf("n1 gave up the metadata after %s", time.Since(began).Round(time.Millisecond))

	if r := s.CLI("cluster", "gate", "--timeout", "5s"); r.Code == 0 {
		t.Errorf("the gate is open: %+v", r)
	}

	js := s.programAt(3)
	retryBriefly(t, "the deletion", func(ctx context.Context) error { return js.DeleteConsumer(ctx, "CHANGED", "deleted") })
	retryBriefly(t, "the update", func(ctx context.Context) error {
		_, err := js.UpdateConsumer(ctx, "CHANGED", jetstream.ConsumerConfig{Durable: "updated", MaxDeliver: 7})
		return err
	})

	s.waitForRepair()
	t.Logf("repaired after %s, with these restarts by node: %v", time.Since(began).Round(time.Second), s.restarts)
	if s.restarts[2]+s.restarts[3] > 0 {
		t.Errorf("healthy nodes have restarted: %v", s.restarts)
	}

	s.leadMetadataFrom(1)
	s.wantBacklogsFrom(1)
	s.leadRoomFrom(room, 1)
	if missing := room.drain(t); len(missing) > 0 {
		t.Errorf("the room's consumer has skipped %v", missing)
	}

	moveConsumerLeader(t, js, "CHANGED", "updated", "n1")
	eventually(t, "the changed consumers", func(ctx context.Context) error {
		if _, err := js.Consumer(ctx, "CHANGED", "deleted"); !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return errors.Join(errors.New("the deleted consumer is back"), err)
		}
		updated, err := js.Consumer(ctx, "CHANGED", "updated")
		if err == nil && updated.CachedInfo().Config.MaxDeliver != 7 {
			return errors.New("the update is undone")
		}
		return err
	})
}

// Two nodes forget their consumers, and delete their files and the interest backlogs before any service notices. Both
// get everything back from the third, and a consumer whose only replica is on one of them keeps its position. The test
// logs for how long a node that knows of its loss can lead the metadata.
func TestTwoNodesGetForgottenConsumersBack(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	s := startForgetfulSite(t, 5)
	createStream(t, s.js, jetstream.StreamConfig{Name: "PLAIN", Replicas: 3}, 6)
	single := ""
	for n := 0; single == ""; n++ {
		if name := fmt.Sprint("single", n); s.putConsumer("PLAIN", jetstream.ConsumerConfig{Durable: name, Replicas: 1}) == 1 {
			single = name
		}
	}
	s.take("PLAIN", single, 1)

	s.forget(1)
	s.forget(2)
	for _, node := range []int{1, 2} {
		eventually(t, s.Node(node)+" to delete its backlogs", func(ctx context.Context) error {
			if complete, err := s.countBacklogs(ctx, node); err != nil || complete > 0 {
				return errors.Join(fmt.Errorf("it has %d", complete), err)
			}
			return nil
		})
	}

	began := time.Now()
	s.startServices(1, 2)
	cluster.WaitWithin(t, reportLimit(), "both nodes to report their loss", func() error {
		return errors.Join(s.reportsLoss(t.Context(), 1), s.reportsLoss(t.Context(), 2))
	})
	t.Logf("both reported their loss %s after their services were started", time.Since(began).Round(time.Millisecond))

	earlier := len(s.metadataTerms(2))
	for round := 1; round <= 5; round++ {
		s.waitForOtherLeader(2)
		eventually(t, "n2 to be offered the metadata", func(ctx context.Context) error { return s.offerMetadata(ctx, 2) })
		cluster.WaitWithin(t, reportLimit(), "n2 to give up the metadata", func() error {
			if len(s.metadataTerms(2)) < earlier+round {
				return errors.New("it hasn't")
			}
			return nil
		})
	}
	t.Logf("n2 led the metadata for %v", s.metadataTerms(2)[earlier:])

	s.waitForRepair()
	t.Logf("repaired after %s, with these restarts by node: %v", time.Since(began).Round(time.Second), s.restarts)
	s.wantBacklogsFrom(2)
	s.wantUnread("PLAIN", single)
}

// One node forgets its consumers and leads the metadata. Each other node then crashes, and returns after a stream has been
// created, without anybody waiting for the gate. Nothing is lost.
func TestForgottenConsumersDoNotSpread(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	s := startForgetfulSite(t, 30)
	s.forget(1)
	s.leadMetadataFrom(1)
	s.startServices(1)

	// n1's request to restart is ignored until the end, so that it stays forgetful.
	waitForOthers := func() {
		eventually(t, "n2 and n3 to be ready", func(ctx context.Context) error { return errors.Join(s.Ready(ctx, 2), s.Ready(ctx, 3)) })
	}
	eventually(t, "n1's services to connect", func(ctx context.Context) error { return s.reportsLoss(ctx, 1) })
	for _, node := range []int{3, 2} {
		waitForOthers()
		js := s.programAt(5 - node)
		s.Kill(node)
		retryBriefly(t, "a new stream", func(ctx context.Context) error {
			_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: fmt.Sprint("LATER", node), Replicas: 3})
			return err
		})
		_ = s.offerMetadata(t.Context(), 1) // as if it had just won an election
		s.StartNode(node)
	}
	waitForOthers()
	t.Logf("n1 led the metadata for %v", s.metadataTerms(1))
	_ = os.Remove(requestFile(s.Cluster, 1, "stop")) // the request is out of date, and n1 repeats it

	// A server deletes what isn't in its metadata 30 seconds after its start.
	s.waitForRepair()
	cluster.Hold(t, 40*time.Second, "all consumers", func() error {
		return errors.Join(s.runsAllConsumers(t.Context(), 1), s.runsAllConsumers(t.Context(), 2), s.runsAllConsumers(t.Context(), 3))
	})
	s.wantBacklogsFrom(1)
}

// The nodes report no difference while applications create, update and delete consumers and streams as fast as they can,
// the metadata leader changes and a node crashes. Under the same load, they still find a real loss.
func TestChangingConsumersRaiseNoAlarm(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	s := startForgetfulSite(t, 2)
	createStream(t, s.js, jetstream.StreamConfig{Name: "BUSY", Replicas: 3}, 0)

	var changes atomic.Int64
	count := func(err error) {
		if err == nil {
			changes.Add(1)
		}
	}
	js := s.programAt(3)
	for worker := range 6 {
		stream, name := "BUSY", fmt.Sprint("c", worker%4) // two pairs of workers race for one name
		if worker == 3 {
			stream = "BRIEF"
		}
		defer repeatInBackground(t, func(ctx context.Context) {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			if stream == "BRIEF" {
				_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: stream, Replicas: 3})
				count(err)
				defer func() { count(js.DeleteStream(ctx, stream)) }()
			}

			config := jetstream.ConsumerConfig{Durable: name, Replicas: 1 + 2*(worker%2), Description: "<a & b>"}
			for config.MaxDeliver = 1; config.MaxDeliver <= 2; config.MaxDeliver++ {
				_, err := js.CreateOrUpdateConsumer(ctx, stream, config)
				count(err)
			}
			if stream == "BUSY" {
				count(js.DeleteConsumer(ctx, stream, name))
			}
		})()
	}

	isQuiet := func() error {
		if alarms := s.countLogLines("consumers or streams"); alarms > 0 {
			return fmt.Errorf("the nodes have logged %d false alarms", alarms)
		}
		return nil
	}
	for round := range 6 {
		s.leadMetadataFrom(round%3 + 1) // the new leader takes a snapshot
		if round == 2 {
			s.Kill(2)
			cluster.Hold(t, 3*time.Second, "no alarm", isQuiet)
			s.StartNode(2)
		}
		cluster.Hold(t, 12*time.Second, "no alarm", isQuiet)
	}
	t.Logf("no alarm during %d changes", changes.Load())
	if changes.Load() < 200 {
		tier.GiveUp(t, "only %d changes have succeeded", changes.Load())
	}

	s.forget(1)
	s.startServices(1)
	cluster.WaitWithin(t, reportLimit(), "n1 to report its loss", func() error { return s.reportsLoss(t.Context(), 1) })
}

// waitForOtherLeader waits until a node other than this one leads the metadata.
func (s forgetfulSite) waitForOtherLeader(node int) {
	s.t.Helper()
	cluster.WaitWithin(s.t, reportLimit(), s.Node(node)+" to give up the metadata", func() error {
		leader, err := team.MetaLeader(s.t.Context(), s.Cluster)
		if err == nil && leader == node {
			return errors.New("it leads")
		}
		return err
	})
}
