package upstream

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A consumer's leader responds to a Nak although its followers are frozen, and its info shows that it hasn't heard from
// them since. If the first fails, the SDK no longer needs to wait for a quorum itself. If the second fails, it can't.
func TestNakIsAnsweredWithoutQuorum(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startJoined(t)
	js := s.js(0)
	var consumer jetstream.Consumer
	var job jetstream.Msg
	cluster.WaitReady(t, time.Minute, "a job", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		stream, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "JOBS", Replicas: 3})
		if err != nil {
			return err
		}
		if _, err := js.Publish(ctx, "JOBS", nil); err != nil {
			return err
		}
		if consumer, err = stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker"}); err != nil {
			return err
		}
		job, err = consumer.Next(jetstream.FetchMaxWait(time.Second))
		return err
	})

	leader := int(consumer.CachedInfo().Cluster.Leader[1] - '0')
	atLeader := s.js(leader)
	for i, server := range s.cmds {
		if i != leader {
			_ = server.Process.Signal(syscall.SIGSTOP)
			defer server.Process.Signal(syscall.SIGCONT) //nolint:errcheck // fails only if the server has ended
		}
	}
	cluster.Wait(t.Context(), 500*time.Millisecond) // for responses that are on their way

	sentAt := time.Now()
	if _, err := atLeader.Conn().Request(job.Reply(), []byte("-NAK"), 2*time.Second); err != nil {
		t.Fatalf("a Nak without a quorum gets no response: %v", err)
	}
	sinceSent := time.Since(sentAt)

	consumer, err := atLeader.Consumer(t.Context(), "JOBS", "worker")
	if err != nil {
		tier.GiveUp(t, "the leader has stepped down too soon: %v", err)
	}
	group := consumer.CachedInfo().Cluster
	if group.LeaderSince == nil || len(group.Replicas) != 2 {
		t.Fatalf("the consumer's group is %+v", group)
	}
	for _, follower := range group.Replicas {
		if follower.Active < sinceSent {
			t.Errorf("frozen follower %s was active %s ago", follower.Name, follower.Active)
		}
	}
}
