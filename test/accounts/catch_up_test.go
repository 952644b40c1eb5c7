package accounts

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// departures are the ways in which a node leaves before it is started again.
var departures = []struct {
	name  string
	leave func(s shortSite, node int)
}{
	{"stopped", func(s shortSite, node int) { s.Term(node) }},
	{"crashed", func(s shortSite, node int) { s.Kill(node) }},
	{"emptied", func(s shortSite, node int) {
		s.Kill(node)
		noError(s.t, os.RemoveAll(filepath.Join(s.StoreDir(node), "jetstream")))
	}},
}

// Limits are raised and interest consumers are added while a node is stopped, crashed or emptied. No replica comes back incomplete.
func TestCatchUpRunKeepsReplicasComplete(t *testing.T) {
	tier.Long(t, tier.Timed) // on a busy machine, any start may cause elections
	t.Parallel()
	s := startShortSite(t, cluster.Options{})

	rounds := len(departures)
	if cluster.Full {
		rounds = 10
	}
	for round := range rounds {
		if r := s.changeDuringAbsence(round); r.result != "current" || r.incomplete > 0 || r.elections > 0 {
			t.Errorf("round %d: %s", round, r)
		}
	}
}

// This logs the figures of docs/design/catch-up.md. At each size, the run protects every start and causes no election. A size is a
// number of replicated streams and consumers. To try others, list them in UNIBUS_SIZES, separated by spaces.
func TestCatchUpRunAtEachSize(t *testing.T) {
	tier.Long(t, tier.Alone, tier.Rotation)
	for text := range strings.FieldsSeq(cmp.Or(os.Getenv("UNIBUS_SIZES"), "100 400 1000")) {
		size, err := strconv.Atoi(text)
		noError(t, err)

		t.Run(text+"/on", func(t *testing.T) {
			s := startWithIdleGroups(t, size)
			for round := range departures {
				if r := s.changeDuringAbsence(round); r.result != "current" || r.incomplete > 0 || r.elections > 0 {
					t.Errorf("round %d: %s", round, r)
				}
			}
		})
		t.Run(text+"/off", func(t *testing.T) {
			s := startWithIdleGroups(t, size)
			s.TurnOffCatchUp()
			for round := range departures {
				if r := s.changeDuringAbsence(round); r.result != "turned_off" {
					t.Errorf("round %d: %s", round, r)
				}
			}
		})
	}
}

// startWithIdleGroups starts a cluster that has about size replicated streams and consumers during each round, half of each.
func startWithIdleGroups(t *testing.T, size int) shortSite {
	t.Helper()
	s := startShortSite(t, cluster.Options{})
	s.SetAccounts(fmt.Sprint("shop streams=", size))
	for i := range size/2 - streamsPerRound {
		name := fmt.Sprint("IDLE", i)
		createStream(t, s.js, jetstream.StreamConfig{Name: name, Replicas: 3}, 0)
		eventually(t, "the consumer of "+name, func(ctx context.Context) error {
			_, err := s.js.CreateOrUpdateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: "c"})
			return err
		})
	}
	return s
}

// A single-replica consumer is active during the run. If it gives up messages there, the manual's stream still records them.
func TestCatchUpRunPassesOnGivenUpMessages(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	createStream(t, s.js, jetstream.StreamConfig{
		Name: "GIVEN_UP", Subjects: []string{"$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.>"}, Replicas: 3,
	}, 0)
	const messages, ackWait = 5, 20 * time.Second
	node := nodeNumber(createStream(t, s.js, jetstream.StreamConfig{Name: "SINGLE"}, messages))
	js := s.programAt(node%3 + 1)

	consumer, err := js.CreateConsumer(t.Context(), "SINGLE", jetstream.ConsumerConfig{Durable: "c", MaxDeliver: 1, AckWait: ackWait})
	noError(t, err)
	began := time.Now()
	for range messages {
		_, err := consumer.Next()
		noError(t, err)
	}
	expiry := time.Now().Add(ackWait)
	s.Term(node)
	if time.Since(began) >= ackWait {
		tier.GiveUp(t, "the node took too long to stop")
	}
	s.waitForOtherLeaders(node, js)
	cluster.Wait(t.Context(), time.Until(expiry))

	s.StartNode(node)
	if result := s.catchUpResult(node); result != "current" {
		tier.GiveUp(t, "the catch-up run ended as %s", result)
	}
	retryBriefly(t, "the advisories", func(ctx context.Context) error {
		record, err := js.Stream(ctx, "GIVEN_UP")
		if err == nil && record.CachedInfo().State.Msgs != messages {
			err = fmt.Errorf("%d of %d are stored", record.CachedInfo().State.Msgs, messages)
		}
		return err
	})
}

// A run that uses up its time causes no election. It doesn't delete a consumer that is in use, or stall a mirror.
func TestCatchUpRunThatTimesOutDoesNoHarm(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	for i := range 20 {
		createStream(t, s.js, jetstream.StreamConfig{Name: fmt.Sprint("IDLE", i), Replicas: 3}, 0)
	}
	createStream(t, s.js, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 1)
	node := nodeNumber(createStream(t, s.js, jetstream.StreamConfig{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ORDERS"}}, 0))
	js := s.programAt(node%3 + 1)

	// Keep pulling from a short-lived consumer, whose only replica is on that node.
	single := ""
	for n := 0; single == ""; n++ {
		if name := fmt.Sprint("SINGLE", n); createStream(t, js, jetstream.StreamConfig{Name: name}, 0) == s.Node(node) {
			single = name
		}
	}
	var consumer jetstream.Consumer
	retryBriefly(t, "a short-lived consumer", func(ctx context.Context) (err error) {
		consumer, err = js.CreateOrUpdateConsumer(ctx, single, jetstream.ConsumerConfig{Name: "brief", InactiveThreshold: 2 * time.Second})
		return err
	})
	defer repeatInBackground(t, func(ctx context.Context) {
		_ = js.Conn().PublishRequest("$JS.API.CONSUMER.MSG.NEXT."+single+".brief", nats.NewInbox(), []byte(`{"batch":1,"no_wait":true}`))
		cluster.Wait(ctx, 100*time.Millisecond)
	})()

	// Without the metadata group's subjects, the run can't succeed.
	path := filepath.Join(s.Etc(node), "nats", "catch-up.conf")
	config, err := os.ReadFile(path)
	noError(t, err)
	noError(t, os.WriteFile(path, []byte(strings.ReplaceAll(string(config), `"$NRG.*._meta_", `, "")), 0o600))

	s.Term(node)
	if r := s.watchReturn(node, js); r.result != "timed_out" || r.elections > 0 {
		t.Errorf("the return: %s", r)
	}

	retryBriefly(t, "a new order", func(ctx context.Context) error {
		_, err := js.Publish(ctx, "ORDERS", nil, jetstream.WithMsgID("new"))
		return err
	})
	cluster.WaitWithin(t, tier.Limit(20*time.Second, time.Minute), "the mirror to follow", func() error {
		mirror, err := js.Stream(t.Context(), "MIRROR")
		if err == nil && mirror.CachedInfo().State.Msgs != 2 {
			err = fmt.Errorf("it has %+v", mirror.CachedInfo().State)
		}
		return err
	})
	_, err = consumer.Info(t.Context())
	noError(t, err)
}

const streamsPerRound = 10

// nodeReturn describes the start of a node that was away.
type nodeReturn struct {
	result       string        // of the catch-up run
	startTook    time.Duration // until the real server was launched
	elections    int64         // of streams and consumers in the account
	longestWrite time.Duration // on another node
	incomplete   int           // replicas of the changed streams
}

func (r nodeReturn) String() string {
	return fmt.Sprintf("%s, started after %s, %d elections, longest write %s, %d incomplete replicas",
		r.result, r.startTook, r.elections, r.longestWrite, r.incomplete)
}

// changeDuringAbsence changes ten new streams while a node is away, and describes its return. The round selects the node and the way
// in which it leaves.
func (s shortSite) changeDuringAbsence(round int) nodeReturn {
	t := s.t
	t.Helper()
	departure, node := departures[round%len(departures)], (round+round/3)%3+1
	other := node%3 + 1
	js := s.programAt(other)
	defer js.Conn().Close()

	streams := prepareChanges(t, js, rand.New(rand.NewPCG(tier.Seed(t), uint64(round))), round, streamsPerRound)
	departure.leave(s, node)
	changeAndPublish(t, streams, 10)
	r := s.watchReturn(node, js)
	s.waitForRaftGroups(node, s.countRaftGroups(t.Context(), other))

	// Nothing has been repaired yet, because the node isn't restarted until waitHealthy.
	for _, c := range streams {
		if counts := s.counts("APP_shop", c.stream); counts[node-1] < counts[other-1] {
			r.incomplete++
		}
		retryBriefly(t, "the deletion of "+c.stream, func(ctx context.Context) error {
			if err := js.DeleteStream(ctx, c.stream); !errors.Is(err, jetstream.ErrStreamNotFound) {
				return err
			}
			return nil
		})
	}
	t.Logf("n%d %s: %s", node, departure.name, r)

	s.waitHealthy()
	return r
}

// countRaftGroups returns how many of the account's replicated streams and consumers a node runs, or 0 if it doesn't respond.
func (s shortSite) countRaftGroups(ctx context.Context, node int) int {
	return len(s.readRaftGroups(ctx, node))
}

// readRaftGroups returns the account's Raft groups on a node by name, or none if the node doesn't respond.
func (s shortSite) readRaftGroups(ctx context.Context, node int) map[string]struct{ State string } {
	var groupsByAccount map[string]map[string]struct{ State string }
	body, _ := s.Monitor(ctx, node, "/raftz?acc=APP_shop")
	_ = json.Unmarshal(body, &groupsByAccount)
	return groupsByAccount["APP_shop"]
}

func (s shortSite) waitForRaftGroups(node, want int) {
	s.t.Helper()
	eventually(s.t, s.Node(node)+" to run all streams and consumers", func(ctx context.Context) error {
		if got := s.countRaftGroups(ctx, node); got != want {
			return fmt.Errorf("it runs %d of %d", got, want)
		}
		return nil
	})
}

// watchReturn starts a stopped node, and watches the other nodes through js until its server has caught up.
func (s shortSite) watchReturn(node int, js jetstream.JetStream) (r nodeReturn) {
	t := s.t
	t.Helper()
	createStream(t, js, jetstream.StreamConfig{Name: "PULSE", Replicas: 3, MaxMsgs: 1}, 1)
	s.waitForOtherLeaders(node, js)

	var elections atomic.Int64
	advisories, err := js.Conn().Subscribe("$JS.EVENT.ADVISORY.*.LEADER_ELECTED.>", func(m *nats.Msg) {
		if strings.Contains(string(m.Data), `"replicas":[{`) { // a stream with one replica announces itself at each start
			elections.Add(1)
		}
	})
	noError(t, errors.Join(err, js.Conn().Flush()))
	stopWriting := repeatInBackground(t, func(ctx context.Context) {
		began := time.Now()
		_, _ = js.Publish(ctx, "PULSE", nil)
		r.longestWrite = max(r.longestWrite, time.Since(began).Round(time.Millisecond))
		cluster.Wait(ctx, 50*time.Millisecond)
	})

	began := time.Now()
	s.StartNode(node, cluster.NATS)
	startTook := time.Since(began).Round(10 * time.Millisecond)
	s.StartNode(node)
	s.counts("APP_shop", "PULSE")
	s.waitForStreams(js, "all replicas to be current", func(group *jetstream.ClusterInfo) bool {
		return group.Leader != "" && (len(group.Replicas) == 0 || (group.Replicas[0].Current && group.Replicas[1].Current))
	})

	stopWriting()
	noError(t, errors.Join(js.Conn().Flush(), advisories.Unsubscribe()))
	r.startTook, r.elections, r.result = startTook, elections.Load(), s.catchUpResult(node)
	return r
}

// waitForOtherLeaders waits until the elections that a node's departure has caused are over.
func (s shortSite) waitForOtherLeaders(node int, js jetstream.JetStream) {
	s.t.Helper()
	s.waitForStreams(js, "new leaders", func(group *jetstream.ClusterInfo) bool {
		return len(group.Replicas) == 0 || (group.Leader != "" && group.Leader != s.Node(node))
	})

	// The consumers have their own elections. Once those are over, the other two nodes lead all groups between them.
	cluster.WaitReady(s.t, 3*time.Minute, "new leaders of the consumers", func() error {
		leaders, groups := 0, 0
		for _, other := range []int{node%3 + 1, (node+1)%3 + 1} {
			own := s.readRaftGroups(s.t.Context(), other)
			groups = max(groups, len(own))
			for _, group := range own {
				if group.State == "LEADER" {
					leaders++
				}
			}
		}
		if groups == 0 || leaders != groups {
			return fmt.Errorf("%d of %d groups have one", leaders, groups)
		}
		return nil
	})
}

// waitForStreams waits until isReady accepts the Raft group of every stream that responds.
func (s shortSite) waitForStreams(js jetstream.JetStream, what string, isReady func(*jetstream.ClusterInfo) bool) {
	s.t.Helper()
	cluster.WaitReady(s.t, 3*time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
		defer cancel()

		names := js.StreamNames(ctx)
		var err error
		for name := range names.Name() {
			if name == "MIRROR" || strings.HasPrefix(name, "SINGLE") || err != nil {
				continue // a stream with one replica doesn't respond while its node is away
			}
			err = checkGroup(ctx, js, name, isReady)
		}
		return errors.Join(err, names.Err())
	})
}

func checkGroup(ctx context.Context, js jetstream.JetStream, name string, isReady func(*jetstream.ClusterInfo) bool) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	stream, err := js.Stream(ctx, name)
	if err == nil && !isReady(stream.CachedInfo().Cluster) {
		err = fmt.Errorf("%s has %+v", name, stream.CachedInfo().Cluster)
	}
	return err
}

// catchUpResult returns the result of a node's last catch-up run, from its metrics.
func (s shortSite) catchUpResult(node int) (result string) {
	s.t.Helper()
	eventually(s.t, "the metric of the catch-up run", func(ctx context.Context) error {
		metrics, err := s.Metrics(ctx, node, cluster.Membership)
		_, rest, found := strings.Cut(metrics, `unibus_server_start_protected{result="`)
		if err == nil && !found {
			err = errors.New("it is missing")
		}
		result, _, _ = strings.Cut(rest, `"`)
		return err
	})
	return result
}

// repeatInBackground calls step again and again, until stop is called.
func repeatInBackground(t *testing.T, step func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for ctx.Err() == nil {
			stepCtx, cancelStep := context.WithTimeout(ctx, 30*time.Second)
			step(stepCtx)
			cancelStep()
		}
	})
	return func() { cancel(); loop.Wait() }
}
