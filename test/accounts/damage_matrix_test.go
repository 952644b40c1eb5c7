package accounts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Whatever happens to the files of a stopped node, its replicas are whole before they can lead, and so is a node that copies from
// them. The damage is reported.
func TestAccountDamageMatrix(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	damages := map[string]string{}
	want := map[string]string{}
	for kind := range damageKinds {
		for _, how := range []string{"rot", "cut", "cutend", "gone", "goneend", "snapshot"} {
			name := kind + "_" + how
			s.create(name, kind, 3)
			damages[name] = how
			want[name] = "set_aside"
		}
	}
	s.create("untouched", "queue", 3)
	s.Term(3)
	for name, how := range damages {
		s.damage(3, name, how)
	}
	s.StartNode(3)
	s.waitForNotices(3, want)
	s.waitHealthy()
	s.waitForWarning("n3: its replica of shop/queue_gone was damaged, and is replaced", "cluster refill n3 --stream shop/queue_gone")
	s.wantWholeOn(3, s.streams()...)

	s.replaceDisk(1)
	s.waitForWholeReplicas()
	if s.restarts[1] == 1 { // it had skipped messages of interest streams, which is a race
		delete(s.restarts, 1)
	}
	s.wantWholeOn(1, s.streams()...)
	for _, name := range []string{"limits_rot", "queue_gone", "bucket_cut", "interest_goneend"} {
		if got := s.take(name, "all", storedMessages); !slices.Equal(got, slices.Sorted(maps.Keys(s.content[name]))) {
			t.Errorf("the consumer of %s got %v", name, got)
		}
	}
	s.clearNotices(3)
	s.waitForNoWarning()
	if wanted := map[int]int{3: 1}; !maps.Equal(s.restarts, wanted) { // for the Raft logs, which only an order discards
		t.Errorf("restarts by node: %v, want %v", s.restarts, wanted)
	}
}

// A running leader finds its damage, gives up the leadership, and restarts its server to replace the replica.
func TestAccountDamageOfARunningLeader(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	damages := map[string]string{}
	for _, kind := range []string{"limits", "queue", "bucket", "compressed"} {
		for _, how := range []string{"flip", "cut", "gone"} {
			s.create(kind+"_"+how, kind, 3)
			damages[kind+"_"+how] = how
		}
	}
	s.waitChecked(2)
	s.Term(2) // so that it writes its indexes and snapshots
	s.StartNode(2)
	s.waitHealthy()
	s.wantWholeOn(2, s.streams()...)
	want := map[string]string{}
	for name, how := range damages {
		s.damage(2, name, how)
		want[name] = "set_aside"
	}
	s.waitForNotices(2, want)
	s.waitHealthy()
	s.wantWholeOn(2, s.streams()...)
	s.replaceDisk(3)
	s.wantWholeOn(3, s.streams()...)
	if wanted := map[int]int{2: 1}; !maps.Equal(s.restarts, wanted) {
		t.Errorf("restarts by node: %v, want %v", s.restarts, wanted)
	}
}

// No damage of a consumer's files makes it skip a message. A consumer with a single replica can get all messages again when the
// stream's replica on its node is replaced, and the node says so.
func TestAccountConsumersSurviveDamage(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	const done = 40
	state := func(name string) string { return filepath.Join(s.streamDir(3, name), "obs", "all", "o.dat") }
	damages := map[string]func(name string){
		"gone":       func(name string) { noError(t, os.Remove(state(name))) },
		"unreadable": func(name string) { s.editFile(state(name), true, func(b []byte) []byte { return b[:3] }) },
		"ahead": func(name string) { // its ack floor and its newest delivery, each with both numbers
			s.editFile(state(name), true, func(b []byte) []byte { return append(b[:2], 80, 80, 80, 80, 0, 0) })
		},
	}
	// Only a crash leaves a log to damage: a server that stops replaces it with a snapshot.
	want := map[string]string{}
	for _, kind := range []string{"limits", "queue"} {
		s.create(kind+"_log", kind, 3)
		s.moveConsumerLeader(kind+"_log", 3)
		s.take(kind+"_log", "all", done)
		want[kind+"_log"] = "set_aside"
	}
	s.Kill(3)
	for name := range want {
		s.editFile(filepath.Join(s.raftDir(3, name, "all"), "msgs", "1.blk"), true, withFlippedBit)
	}
	s.StartNode(3)
	s.waitForNotices(3, want)
	s.waitHealthy()

	for _, kind := range []string{"limits", "queue"} {
		for how := range damages {
			s.create(kind+"_"+how, kind, 3)
			s.take(kind+"_"+how, "all", done)
		}
	}
	s.create("beside", "limits", 3)
	lone := s.createConsumerOn(3, "beside")
	s.take("beside", lone, done)

	s.Term(3)
	want["beside"] = "set_aside"
	for _, kind := range []string{"limits", "queue"} {
		for how, damage := range damages {
			damage(kind + "_" + how)
		}
		want[kind+"_unreadable"] = "set_aside"
	}
	s.damage(3, "beside", "gone")
	s.StartNode(3)
	s.waitForNotices(3, want)
	s.waitHealthy()
	var rest []uint64
	for seq := uint64(done + 1); seq <= storedMessages; seq++ {
		rest = append(rest, seq)
	}
	for _, name := range slices.DeleteFunc(s.streams(), func(name string) bool { return name == "beside" }) {
		s.moveConsumerLeader(name, 3)
		if got := s.take(name, "all", storedMessages); !slices.Equal(got, rest) {
			t.Errorf("the consumer of %s got %v after %d", name, got, done)
		}
	}
	s.waitForWarning("in shop/beside, consumers with one replica get all messages again: " + lone + ", which had finished up to message 40")
	// The server takes it back to the end of what the new replica has copied at that moment, which is usually nothing.
	got := s.take("beside", lone, storedMessages)
	for seq := uint64(done); seq >= got[0]; seq-- {
		rest = slices.Insert(rest, 0, seq)
	}
	if !slices.Equal(got, rest) {
		t.Errorf("the consumer with one replica got %v", got)
	}
}

// createConsumerOn creates consumers with one replica until one is on a node, and returns its name.
func (s *damageSite) createConsumerOn(node int, stream string) (name string) {
	s.t.Helper()
	attempt := 0
	s.wait("a consumer on "+s.Node(node), func(ctx context.Context) error {
		attempt++
		name = fmt.Sprint("lone", attempt)
		c, err := s.js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{Durable: name, Replicas: 1})
		if err != nil || c.CachedInfo().Cluster.Leader == s.Node(node) {
			return err
		}
		return fmt.Errorf("it is on %s (%w)", c.CachedInfo().Cluster.Leader, s.js.DeleteConsumer(ctx, stream, name))
	})
	return name
}

func (s *damageSite) moveConsumerLeader(stream string, node int) {
	s.t.Helper()
	s.wait(s.Node(node)+" to lead the consumer of "+stream, func(ctx context.Context) error {
		c, err := s.js.Consumer(ctx, stream, "all")
		if err != nil || c.CachedInfo().Cluster.Leader == s.Node(node) {
			return err
		}
		request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, s.Node(node))
		_, err = s.js.Conn().RequestWithContext(ctx, "$JS.API.CONSUMER.LEADER.STEPDOWN."+stream+".all", request)
		return fmt.Errorf("%s leads it (%w)", c.CachedInfo().Cluster.Leader, err)
	})
}

// If all three replicas are damaged, the nodes recover the stream from the one that has lost least.
func TestAccountStreamDamagedOnAllNodes(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	s.create("ORDERS", "limits", 3)
	for _, i := range s.Nodes() {
		s.waitChecked(i)
	}
	for _, i := range s.Nodes() {
		s.Term(i)
	}
	for i, how := range map[int]string{1: "cut", 2: "rot", 3: "cut"} {
		s.damage(i, "ORDERS", how)
	}
	for _, i := range s.Nodes() {
		s.StartNode(i)
	}
	s.waitForWarning("n2: its replica of shop/ORDERS", "the nodes have recovered the stream from it")
	s.waitHealthy()
	for _, i := range s.Nodes() {
		moveLeader(t, s.js, "ORDERS", s.Node(i))
		if lacked := s.lacks("ORDERS"); len(lacked) != 1 {
			t.Errorf("n%d lacks %v, want only the message with the flipped bit", i, lacked)
		}
	}
}

// A loss that a single node's check cannot be certain of shows in the counts. The node gives up leading the stream, and copies it
// again once both other nodes serve. An operator can have any replica replaced.
func TestAccountReplicaThatDiffers(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	s.create("EVENTS", "queue", 3)
	s.Term(3)
	s.damage(3, "EVENTS", "gone")
	noError(t, os.Remove(filepath.Join(s.streamDir(3, "EVENTS"), "msgs", "index.db")))
	s.StartNode(3)
	s.waitHealthy()
	moveLeader(t, s.js, "EVENTS", "n3")
	s.waitForWarning("n3: its replica of shop/EVENTS differs from the others")
	s.wait("n3 to hand over", func(context.Context) error {
		if s.leaderOf("EVENTS") == 3 {
			return errors.New("it leads")
		}
		return nil
	})
	follower := 3 - s.leaderOf("EVENTS") // the other one of n1 and n2
	s.replaceDisk(follower)
	s.wantWholeOn(follower, "EVENTS")
	s.waitForNoWarning()
	s.wantWholeOn(3, "EVENTS")
	if !maps.Equal(s.restarts, map[int]int{3: 1}) || len(s.notices(3)) > 0 {
		t.Errorf("restarts %v, notices %v", s.restarts, s.notices(3))
	}

	noError(t, s.storeCommand(3, "mark", "EVENTS"))
	s.Term(3, cluster.NATS)
	s.StartNode(3, cluster.NATS)
	s.waitHealthy()
	s.waitForNotices(3, map[string]string{"EVENTS": "set_aside"})
	s.clearNotices(3)
	s.waitForNoWarning()
	s.wantWholeOn(3, "EVENTS")
}
