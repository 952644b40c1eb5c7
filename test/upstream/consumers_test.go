package upstream

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The subject of an ack has nine tokens, a mapping splits the consumer's name, the server maps once, and it checks
// permissions after that. If this fails, users cannot acknowledge messages, or can acknowledge those of others.
func TestAckSubjectsAndMappings(t *testing.T) {
	s := start(t, 1, "")
	s.configure(t, 0, fmt.Sprintf(`server_name: s0
listen: %q
jetstream { store_dir: "%s/store0" }
accounts {
  SYS { users: [ { user: sys, password: sys } ] }
  BUS {
    jetstream: enabled
    mappings: {
      "$JS.ACK.*.*.*.*.*.*.*": "reply.{{split(2,~)}}.ack.n1.$1.$3.$4.$5.$6.$7"
      "acked.*.*.*.*.*.*.*": "$JS.ACK.$1.$2.$3.$4.$5.$6.$7"
    }
    users: [ { user: bus, password: bus }, { user: ann, password: ann, permissions: { publish: ["reply.ANN.>"] } } ]
  }
  SMALL { jetstream: { max_file: 12MB } }
}
system_account: SYS
`, s.address(0), s.dir))
	admin := s.connect(t, 0, "sys")
	if err := sys.Reload(t.Context(), admin, admin.ConnectedServerId()); err != nil {
		t.Fatal(err)
	}
	nc, ann := s.connect(t, 0, "bus"), s.connect(t, 0, "ann", nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	js, _ := jetstream.New(nc)
	_, streamErr := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	_, publishErr := js.Publish(t.Context(), "s", nil)
	_, consumerErr := js.CreateConsumer(t.Context(), "S", jetstream.ConsumerConfig{Durable: "ANN~x"})
	mapped, subscribeErr := nc.SubscribeSync("reply.>")
	m, pullErr := nc.Request("$JS.API.CONSUMER.MSG.NEXT.S.ANN~x", nil, cluster.Patience)
	if err := errors.Join(streamErr, publishErr, consumerErr, subscribeErr, pullErr); err != nil {
		t.Fatal(err)
	}
	parts := regexp.MustCompile(`^\$JS\.ACK\.S\.ANN~x((?:\.\d+){5})$`).FindStringSubmatch(m.Reply)
	if parts == nil {
		t.Fatalf("the subject of an ack is %s", m.Reply)
	}
	numbers := parts[1]
	if err := errors.Join(ann.Publish("$JS.ACK.S.BOB~x"+numbers, nil), ann.Publish(m.Reply, nil), ann.Flush()); err != nil {
		t.Fatal(err)
	}
	if got, err := mapped.NextMsg(cluster.Patience); err != nil || got.Subject != "reply.ANN.x.ack.n1.S"+numbers {
		t.Fatalf("the first ack that passes: %+v, %v", got, err)
	}
	if !errors.Is(ann.LastError(), nats.ErrPermissionViolation) {
		t.Errorf("the ack of another user's consumer: %v", ann.LastError())
	}
	if _, err := nc.Request("acked.S.ANN~x"+numbers, nil, cluster.Patience); err != nil {
		t.Errorf("the repeated ack does not reach the consumer: %v", err)
	}
}

// The fence of the gateway relies on these: a leader refuses an invalid pull and keeps nothing of it, also for a push
// consumer; a new leader has no waiting pulls; and nobody responds for a deleted consumer. If this fails, a removed user
// may go on receiving messages.
func TestFenceOfConsumers(t *testing.T) {
	s := start(t, 3, "")
	nc := s.connect(t, 0, "bus")
	js, _ := jetstream.New(nc)
	stream := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	pull, pullErr := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "pull"})
	_, pushErr := stream.CreatePushConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "push", DeliverSubject: "pushed"})
	waiting, subscribeErr := nc.SubscribeSync("waiting")
	if err := errors.Join(pullErr, pushErr, subscribeErr); err != nil {
		t.Fatal(err)
	}
	wantProbe := func(consumer, want string) {
		t.Helper()
		cluster.WaitFor(t, 30*time.Second, "the probe of "+consumer, func() error {
			invalid := []byte(`{"batch":1,"expires":1,"idle_heartbeat":3600000000000}`)
			m, err := nc.Request("$JS.API.CONSUMER.MSG.NEXT.S."+consumer, invalid, time.Second)
			if (errors.Is(err, nats.ErrNoResponders) && want == "") || (err == nil && m.Header.Get("Status") == want) {
				return nil
			}
			return errors.Join(fmt.Errorf("%+v", m), err)
		})
	}
	wantProbe("push", "409")
	wantProbe("pull", "400")
	if err := nc.PublishRequest("$JS.API.CONSUMER.MSG.NEXT.S.pull", "waiting", []byte(`{"batch":9,"expires":600000000000}`)); err != nil {
		t.Fatal(err)
	}
	wantProbe("pull", "400")
	before, err := pull.Info(t.Context())
	if err != nil || before.NumWaiting != 1 || before.Cluster.LeaderSince == nil {
		t.Fatalf("after a pull and a probe: %+v, %v", before, err)
	}
	cluster.WaitFor(t, 30*time.Second, "a leader without pulls", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		switch info, err := pull.Info(ctx); {
		case err != nil || info.Cluster.LeaderSince == nil:
			return errors.Join(errors.New("no leader"), err)
		case info.Cluster.LeaderSince.Equal(*before.Cluster.LeaderSince):
			_, err := nc.RequestWithContext(ctx, "$JS.API.CONSUMER.LEADER.STEPDOWN.S.pull", nil)
			return errors.Join(errors.New("the same leader"), err)
		case info.NumWaiting != 0:
			t.Errorf("the new leader has %d pulls", info.NumWaiting)
		}
		return nil
	})
	if _, err := js.Publish(t.Context(), "s", []byte("later")); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 30*time.Second, "the message for a new pull", func() error {
		_, err := pull.Next(jetstream.FetchMaxWait(time.Second))
		return err
	})
	for m, err := waiting.NextMsg(0); err == nil; m, err = waiting.NextMsg(0) {
		if len(m.Data) > 0 {
			t.Error("a pull from before the election has got a message")
		}
	}
	if err := stream.DeleteConsumer(t.Context(), "push"); err != nil {
		t.Fatal(err)
	}
	wantProbe("push", "")
}

// A consumer that begins with the last message of each subject tells its followers to skip ahead before it tells them of the last of
// these deliveries, so they never count that message as pending. An interest stream may then remove it at any time, and so
// TestRandomStreamsSurviveARestore leaves no such message unacknowledged. If this fails, remove its row from
// docs/reference/known-limits.md.
func TestFollowersForgetTheLastValueOfASubject(t *testing.T) {
	tier.Long(t)
	js := newEmptyRoom(t).js(0)
	s := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"a", "b"}})
	for _, subject := range []string{"a", "a", "b"} {
		if _, err := js.Publish(t.Context(), subject, nil); err != nil {
			t.Fatal(err)
		}
	}
	for policy, wantPending := range map[jetstream.DeliverPolicy]int{jetstream.DeliverAllPolicy: 1, jetstream.DeliverLastPerSubjectPolicy: 0} {
		name := policy.String()
		consumer, err := s.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: name, DeliverPolicy: policy, FilterSubject: "a", AckWait: time.Hour})
		if err == nil {
			_, err = consumer.Next()
		}
		if err != nil {
			t.Fatal(err)
		}
		before, err := consumer.Info(t.Context())
		if err != nil || before.NumAckPending != 1 {
			t.Fatalf("%s: the first leader says %+v (%v)", name, before, err)
		}
		var after *jetstream.ConsumerInfo
		cluster.WaitReady(t, time.Minute, "another leader of "+name, func() (err error) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			if after, err = consumer.Info(ctx); err != nil || (after.Cluster.Leader != "" && after.Cluster.Leader != before.Cluster.Leader) {
				return err
			}
			_, err = js.Conn().RequestWithContext(ctx, "$JS.API.CONSUMER.LEADER.STEPDOWN.S."+name, nil)
			return errors.Join(err, errors.New("the leader has not changed"))
		})
		if after.NumAckPending != wantPending {
			t.Errorf("%s: the next leader has %d pending, want %d", name, after.NumAckPending, wantPending)
		}
	}
}
