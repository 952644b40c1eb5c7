package accounts

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An update through proxy --replicas 3 changes an interest stream's settings but not its replica count, even for a user who
// cannot read stream info. The documented commands then scale up a busy stream without losing a message.
func TestInterestStreamKeepsItsReplicas(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true})
	plain := w.startProxy("owner")
	owner := jetStreamOf(t, plain.Connect())
	for user, rights := range map[string][]string{"full": nil, "blind": {"--full", "--deny-publish", "$JS.API.STREAM.INFO.>"}} {
		p := team.StartProxy(t, "--account", "shop", "--credential", w.addShopMachine(user, rights...), "--replicas", "3")
		js := jetStreamOf(t, p.Connect())
		for replicas := 1; replicas <= 3; replicas++ {
			config := jetstream.StreamConfig{Name: fmt.Sprint(user, replicas), Retention: jetstream.InterestPolicy, Replicas: replicas}
			createStream(t, owner, config, 0)
			for _, config.Replicas = range []int{0, 1, 3} {
				config.MaxMsgs += 1_000_000
				eventually(t, "the update", func(ctx context.Context) error { _, err := js.UpdateStream(ctx, config); return err })
				s, err := owner.Stream(t.Context(), config.Name)
				noError(t, err)
				if got := s.CachedInfo().Config; got.Replicas != replicas || got.MaxMsgs != config.MaxMsgs || got.Placement != nil {
					t.Fatalf("after asking for %d replicas: %+v", config.Replicas, got)
				}
			}
		}
		created, err := js.CreateOrUpdateStream(t.Context(), jetstream.StreamConfig{Name: user, Retention: jetstream.InterestPolicy})
		noError(t, errors.Join(err, js.Conn().LastError()))
		if got := created.CachedInfo().Config.Replicas; got != 3 {
			t.Errorf("a new stream has %d replicas", got)
		}
		p.WaitForLog("keeps its replica count of 1")
	}

	raising := team.StartProxy(t, "--account", "shop", "--credential", w.addShopMachine("app"), "--replicas", "3")
	nc := raising.Connect()
	const update, config = "$JS.API.STREAM.UPDATE.full3", `{"name":"full3","retention":"interest","num_replicas":1}`
	noError(t, nc.Publish(update, []byte(config)))
	raising.WaitForLog("expects no reply")
	response, err := nc.Request(update, []byte(config+strings.Repeat(" ", 300<<10)), patience)
	noError(t, err)
	if !strings.Contains(string(response.Data), `"num_replicas":3`) {
		t.Fatalf("after an update without a reply subject and a large one: %s", response.Data)
	}

	w.scaleUpSafely(t, owner, "full1", plain.URL(), "--retention limits --replicas 3")
	w.scaleUpSafely(t, owner, "blind1", raising.URL(), "--retention limits") // the proxy adds the replicas
}

// scaleUpSafely edits a busy interest stream with these flags and switches it back. Three replicas must then have every message.
func (w loginWorld) scaleUpSafely(t *testing.T, owner jetstream.JetStream, name, url, firstFlags string) {
	t.Helper()
	consumer, err := owner.CreateConsumer(t.Context(), name, jetstream.ConsumerConfig{Durable: "worker"})
	noError(t, err)
	waitForMore, stop := keepPublishing(t, owner, name)
	waitForMore()
	for _, flags := range []string{firstFlags, "--retention interest"} {
		args := strings.Fields("--no-context --timeout 1m -s " + url + " stream edit --force " + name + " " + flags)
		if out, err := exec.CommandContext(t.Context(), cluster.NatsCLI(t), args...).CombinedOutput(); err != nil {
			t.Fatalf("nats %s: %v: %s", args, err, out)
		}
	}
	waitUntilScaled(t, consumer)
	waitForMore()
	last := stop()
	system := w.Sys()
	eventually(t, "all messages on three replicas", func(ctx context.Context) error {
		held, err := sys.Replicas(ctx, system, "APP_shop", name, 3)
		for _, i := range w.Nodes() {
			if own := held[w.Node(i)]; own.LastSeq < last || own.Messages != own.LastSeq {
				return errors.Join(err, fmt.Errorf("%+v", held))
			}
		}
		return nil
	})
	t.Logf("each replica has all %d acknowledged messages", last)
}

// waitUntilScaled waits until a consumer has three current replicas, which is the last step of scaling its stream up.
func waitUntilScaled(t *testing.T, consumer jetstream.Consumer) {
	t.Helper()
	eventually(t, "three replicas of the consumer", func(ctx context.Context) error {
		info, err := consumer.Info(ctx)
		if err != nil {
			return err
		}
		if peers := info.Cluster.Replicas; len(peers) != 2 || !peers[0].Current || !peers[1].Current {
			return fmt.Errorf("%+v", info.Cluster)
		}
		return nil
	})
}

// keepPublishing publishes until stop is called, which returns the last acknowledged sequence number.
func keepPublishing(t *testing.T, js jetstream.JetStream, subject string) (waitForMore func(), stop func() uint64) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var last atomic.Uint64
	go func() {
		for ctx.Err() == nil {
			if ack, err := js.Publish(ctx, subject, []byte("event")); err == nil {
				last.Store(ack.Sequence)
			}
		}
	}()
	waitForMore = func() {
		goal := last.Load() + 300
		eventually(t, "more messages", func(context.Context) error {
			if last.Load() < goal {
				return fmt.Errorf("%d of %d", last.Load(), goal)
			}
			return nil
		})
	}
	return waitForMore, func() uint64 { cancel(); return last.Load() }
}

// scaleUpUnsafely raises the busy interest stream EVENTS to three replicas, and starts over until that leaves both new ones incomplete.
func (l localCluster) scaleUpUnsafely(js jetstream.JetStream, allowsTTL bool) (consumer jetstream.Consumer, holder string, last uint64) {
	t := l.t
	system, err := sys.Connect(sys.ConnectOptions{
		URL: js.Conn().ConnectedUrl(), SeedFile: filepath.Join(l.dir, "secrets", "sys.nk"), CAFile: filepath.Join(l.dir, "pki", "client-ca.crt"),
		Name: "test", Inbox: "_INBOX_sys", Timeout: patience,
	})
	noError(t, err)
	defer system.Close()
	for range 10 {
		config := jetstream.StreamConfig{Name: "EVENTS", Retention: jetstream.InterestPolicy, AllowMsgTTL: allowsTTL}
		holder = createStream(t, js, config, 0)
		consumer, err = js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "worker"})
		noError(t, err)
		waitForMore, stop := keepPublishing(t, js, "EVENTS")
		waitForMore()
		config.Replicas = 3
		eventually(t, "three replicas", func(ctx context.Context) error { _, err := js.UpdateStream(ctx, config); return err })
		waitUntilScaled(t, consumer)
		waitForMore()
		last = stop()
		var missing []uint64
		eventually(t, "the new replicas", func(ctx context.Context) error {
			held, err := sys.Replicas(ctx, system, "APP_shop", "EVENTS", 3)
			missing = nil
			for _, node := range nodesBeside(holder) {
				if held[node].LastSeq < last {
					return errors.Join(err, fmt.Errorf("%+v", held))
				}
				missing = append(missing, held[node].LastSeq-held[node].Messages)
			}
			return nil
		})
		t.Logf("the new replicas are missing %v of %d messages", missing, last)
		if missing[0] > 0 && missing[1] > 0 {
			return consumer, holder, last
		}
		noError(t, js.DeleteStream(t.Context(), "EVENTS"))
	}
	t.Fatal("scaling up has never left two replicas incomplete")
	return nil, "", 0
}

func nodesBeside(node string) []string {
	return strings.Fields(strings.Replace("n1 n2 n3", node, "", 1))
}

// While only one replica of an interest stream is complete, the readiness check fails unless it is overridden. After the repair
// that it suggests, a consumer gets every message without that node.
func TestRepairOfTwoIncompleteReplicas(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	repairTwoIncompleteReplicas(t, false)
}

// Allowing per-message TTLs disables neither the check nor the repair of an interest stream.
func TestRepairOfAnInterestStreamWithTTLs(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	repairTwoIncompleteReplicas(t, true)
}

func repairTwoIncompleteReplicas(t *testing.T, allowsTTL bool) {
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	consumer, holder, last := l.scaleUpUnsafely(js, allowsTTL)

	const refill = " --stream shop/EVENTS --from "
	others := nodesBeside(holder)
	l.run(3, "cluster gate", holder+" has the only complete copy of shop/EVENTS", "cluster refill "+others[0]+refill+holder)
	l.run(0, "cluster gate --ignore-incomplete-replicas")
	l.run(1, "cluster refill "+holder+refill+others[0]+" --yes", "is not a safe source")
	for _, node := range others {
		l.run(0, "cluster refill "+node+refill+holder+" --yes", node+" has the same messages in shop/EVENTS as "+holder)
	}
	l.run(0, "cluster gate")

	l.run(0, "local node kill "+holder)
	received := map[uint64]bool{}
	eventually(t, "every message", func(context.Context) error {
		batch, err := consumer.FetchNoWait(500)
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			if meta, err := m.Metadata(); err == nil && m.Ack() == nil && meta.Sequence.Stream <= last {
				received[meta.Sequence.Stream] = true
			}
		}
		if uint64(len(received)) < last {
			return fmt.Errorf("%d of %d", len(received), last)
		}
		return nil
	})
	t.Logf("the consumer has received all %d acknowledged messages", last)
}
