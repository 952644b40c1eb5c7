package accounts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// restartDecisionTime is longer than a node needs to compare its new replicas and to ask for a restart.
const restartDecisionTime = 35 * time.Second

// newDiskSite is a damageSite with the streams of createInterestStreams.
type newDiskSite struct {
	*damageSite
	names []string
}

func startNewDiskSite(t *testing.T, o cluster.Options) *newDiskSite {
	t.Helper()
	s := &newDiskSite{damageSite: startDamageSite(t, o)}
	s.SetAccounts("shop streams=130")
	s.TurnOffCatchUp() // it would prevent the incomplete replicas that these tests need
	return s
}

// emptyDisk kills a node, and starts it with an empty store.
func (s *newDiskSite) emptyDisk(node int) {
	s.t.Helper()
	s.Kill(node)
	noError(s.t, os.RemoveAll(filepath.Join(s.StoreDir(node), "jetstream")))
	s.StartNode(node)
}

// shortReplicas waits until a node has caught up, and returns the streams of which it lacks messages.
func (s *newDiskSite) shortReplicas(node int) (short []string) {
	s.t.Helper()
	system := s.Sys()
	for _, name := range s.names {
		eventually(s.t, "the replica of "+name, func(ctx context.Context) error {
			held, err := sys.Replicas(ctx, system, "APP_shop", name, 3)
			own := held[s.Node(node)]
			if own.LastSeq != eventBacklog {
				return fmt.Errorf("%+v, %w", held, err)
			}
			if own.Messages < eventBacklog {
				short = append(short, name)
			}
			return nil
		})
	}
	return short
}

// emptyUntilShort gives a node new disks until its server has lost the race, and returns the streams concerned.
func (s *newDiskSite) emptyUntilShort(node int) []string {
	s.t.Helper()
	for range 20 {
		s.emptyDisk(node)
		if short := s.shortReplicas(node); len(short) > 0 {
			s.t.Logf("n%d lacks messages of %d streams", node, len(short))
			return short
		}
	}
	s.t.Fatal("all new replicas were whole, every time")
	return nil
}

func (s *newDiskSite) wantNoRestart(why string) {
	s.t.Helper()
	cluster.Hold(s.t, restartDecisionTime, "no restart "+why, func() error {
		for _, i := range s.Nodes() {
			if asksForRestart(s.Cluster, i) {
				return fmt.Errorf("n%d asks for one", i)
			}
		}
		return nil
	})
}

// replaceByHand does what cluster refill --stream _interest_ does on the node.
func (s *newDiskSite) replaceByHand(node int) {
	s.t.Helper()
	mark, err := s.StoreCommand(node, "mark", "_interest_")
	noError(s.t, err)
	noError(s.t, mark.Run())
	s.Term(node)
	s.StartNode(node)
}

// waitForWholeReplicas waits until no node has doubts from an empty start.
func (s *damageSite) waitForWholeReplicas() {
	s.t.Helper()
	s.wait("the end of the empty start", func(ctx context.Context) error {
		cluster.Wait(ctx, time.Second)
		if r := s.CLI("status", "--json"); r.Code != 0 || strings.Contains(r.Stdout, "empty store") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

func (s *newDiskSite) wantAllWhole() {
	s.t.Helper()
	s.waitForWholeReplicas()
	for _, i := range s.Nodes() {
		if short := s.shortReplicas(i); len(short) > 0 {
			s.t.Errorf("n%d still lacks messages of %v", i, short)
		}
	}
}

// wantStepDown hands a stream or consumer to n3, and waits until n3 has passed it on.
func (s *newDiskSite) wantStepDown(kind, name string) {
	s.t.Helper()
	s.wantStepDownSeenFrom(2, kind, name)
}

func (s *newDiskSite) wantStepDownSeenFrom(node int, kind, name string) {
	s.t.Helper()
	nc := s.connectShop(node)
	elections, err := nc.SubscribeSync("$JS.EVENT.ADVISORY." + kind + ".LEADER_ELECTED." + name)
	noError(s.t, err)
	wantNext := func(ctx context.Context, isN3 bool) error {
		m, err := elections.NextMsgWithContext(ctx)
		if err == nil && strings.Contains(string(m.Data), `"leader":"n3"`) != isN3 {
			err = errors.New(string(m.Data))
		}
		return err
	}
	eventually(s.t, "n3 to lead "+name, func(ctx context.Context) error {
		_, err := nc.RequestWithContext(ctx, "$JS.API."+kind+".LEADER.STEPDOWN."+name, []byte(`{"placement":{"preferred":"n3"}}`))
		return errors.Join(err, wantNext(ctx, true))
	})
	eventually(s.t, "n3 to give up "+name, func(ctx context.Context) error { return wantNext(ctx, false) })
}

// A node with short replicas leads nothing of them, and replaces nothing while another node is frozen or dead. A power cut of all
// nodes, just as it stops for the replacement, does not make it forget.
func TestNewDiskWaitsForBothOtherNodes(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startNewDiskSite(t, cluster.Options{})
	s.names = createInterestStreams(t, s.js, jetstream.FileStorage)
	s.Pause(1, cluster.Membership)
	short := s.emptyUntilShort(3)
	s.wantStepDown("CONSUMER", short[0]+".all")
	s.wantStepDown("STREAM", short[0])
	s.Pause(1)
	s.wantNoRestart("beside a frozen node")
	s.Kill(1)
	s.wantNoRestart("beside a dead node")
	s.waitForOutput(3, "status --json", "it waits until both other nodes serve")

	s.StartNode(1)
	cluster.WaitFor(t, 3*time.Minute, "n3 to stop its server", func() error { return os.Remove(requestFile(s.Cluster, 3, "stop")) })
	noError(t, os.Remove(filepath.Join(s.NodeDir(3), "store-orders.json"))) // the units keep it in /run
	for _, i := range []int{3, 2, 1} {
		s.Kill(i)
	}
	for _, i := range s.Nodes() {
		s.StartNode(i)
	}
	s.wantAllWhole()
}

// Programs that make and delete interest streams all the time neither keep the gate closed nor cause a second restart. A new cluster
// does not wait at all.
func TestNewDiskBesideChangingStreams(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startNewDiskSite(t, cluster.Options{})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for i := range 3 {
		wg.Go(func() { recreateInterestStream(t.Context(), s.js, fmt.Sprint("BRIEF", i)) })
	}
	s.names = createInterestStreams(t, s.js, jetstream.FileStorage)
	if r := s.CLI("cluster", "wait"); r.Code != 0 || strings.Contains(r.Stderr, "empty store") {
		t.Errorf("a new cluster waits: %+v", r)
	}
	s.emptyUntilShort(3)
	s.wantAllWhole()
	s.waitForOutput(0, "cluster gate")
	s.wantNoRestart("after the first")
	if want := map[int]int{3: 1}; !maps.Equal(s.restarts, want) {
		t.Errorf("restarts by node: %v, want %v", s.restarts, want)
	}
	if kept, _ := filepath.Glob(filepath.Join(s.StoreDir(3), "jetstream", "_unibus", "empty-start", "*")); len(kept) > 0 {
		t.Errorf("the first copies still take space: %v", kept)
	}
}

func recreateInterestStream(ctx context.Context, js jetstream.JetStream, name string) {
	for ctx.Err() == nil { // whatever fails, the next round tries again
		_, _ = js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: 3, Retention: jetstream.InterestPolicy})
		_, _ = js.CreateOrUpdateConsumer(ctx, name, jetstream.ConsumerConfig{Durable: "all"})
		_, _ = js.Publish(ctx, name, nil)
		cluster.Wait(ctx, 500*time.Millisecond)
		_ = js.DeleteStream(ctx, name)
	}
}

// If a second node begins empty before the first is whole, neither replaces anything by itself, and the gate stays closed. An
// operator's request fills them from the third.
func TestTwoNewDisksNeedAnOperator(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startNewDiskSite(t, cluster.Options{})
	s.names = createInterestStreams(t, s.js, jetstream.FileStorage)
	// All elections run at once, because after two minutes the servers compact their logs, and a new replica is then whole.
	for _, name := range s.names {
		noError(t, s.js.Conn().PublishRequest("$JS.API.STREAM.LEADER.STEPDOWN."+name, nats.NewInbox(), []byte(`{"placement":{"preferred":"n1"}}`)))
	}
	for _, name := range s.names {
		moveLeader(t, s.js, name, "n1")
	}
	s.Pause(1, cluster.Membership) // so that n3 is not repaired first
	s.emptyUntilShort(3)
	s.emptyUntilShort(2)
	s.Resume(1, cluster.Membership)
	s.waitForOutput(1, "cluster check", "another node began empty too", "refill n2 --stream _interest_", "refill n3 --stream _interest_")
	s.wantNoRestart("of two empty nodes")
	s.waitForOutput(3, "cluster gate --timeout 5s", "another node began empty too")
	s.replaceByHand(2)
	s.waitHealthy()
	s.replaceByHand(3)
	s.wantAllWhole()
}

// The successor of a forgotten node gets its replicas only some time after its start. It still compares them, and ends up whole.
func TestSuccessorOfForgottenNodeLosesNoMessage(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startNewDiskSite(t, cluster.Options{})
	programs := startEventPrograms(t, s.js, 40)
	programs.waitForBacklog()
	s.Kill(3)
	s.waitForOutput(0, "cluster forget n3 --yes")
	for _, i := range []int{1, 2} { // until they restart, the servers refuse the name for five minutes
		s.Term(i)
		s.StartNode(i)
		s.WaitHealthy(time.Minute, 1, 2)
	}
	s.emptyDisk(3)
	cluster.WaitFor(t, 3*time.Minute, "n3 to doubt its replicas", func() error {
		if !strings.Contains(s.LogTail(3, cluster.Membership, 200), "30 of its interest streams may lack messages") {
			return errors.New("it has not")
		}
		return nil
	})
	s.waitForWholeReplicas()
	for _, i := range []int{1, 2} {
		s.Term(i)
		s.StartNode(i)
		s.waitForOutput(0, "cluster gate")
	}
	programs.wantAllDelivered()
}

// A restart would not help an interest stream in memory. The node warns until the messages in doubt are consumed.
func TestNewDiskOnlyWarnsOfInterestStreamsInMemory(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startNewDiskSite(t, cluster.Options{})
	s.names = createInterestStreams(t, s.js, jetstream.MemoryStorage)
	s.emptyUntilShort(3)
	s.waitForOutput(0, "cluster gate", "WARNING: n3", "they are in memory")
	for _, name := range s.names {
		if got := s.take(name, "all", eventBacklog); len(got) < eventBacklog {
			t.Errorf("the consumer of %s got %v", name, got)
		}
	}
	s.waitForWholeReplicas()
	if len(s.restarts) > 0 {
		t.Errorf("restarts by node: %v", s.restarts)
	}
}
