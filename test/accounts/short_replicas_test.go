package accounts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func (s shortSite) allChanges(round int, js jetstream.JetStream) []changedStream {
	return prepareChanges(s.t, js, rand.New(rand.NewPCG(1, 0)), round, len(settingChanges))
}

// wantEqualReplicas fails the test unless all three replicas of each stream have the same number of messages.
func (s shortSite) wantEqualReplicas(streams []changedStream) {
	s.t.Helper()
	for _, c := range streams {
		if counts := s.counts("APP_shop", c.stream); counts[0] != counts[1] || counts[1] != counts[2] {
			s.t.Errorf("the replicas of %s have %v messages", c.stream, counts)
		}
	}
}

func (s shortSite) wantRestarts(want map[int]int) {
	s.t.Helper()
	if !maps.Equal(s.restarts, want) {
		s.t.Errorf("restarts by node: %v, want %v", s.restarts, want)
	}
}

// The gate never opens over a short replica. Its node names it, copies it again with one restart, and keeps no files.
func TestShortReplicasAreRepairedBehindTheGate(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	short := s.leaveShort(3, s.allChanges)
	if r := s.CLI("cluster", "gate", "--timeout", "10s"); r.Code != 3 {
		t.Errorf("the gate: %+v", r)
	}
	s.waitForOutput(1, "cluster check", "n3: ", "of its replicas may lack messages")
	if warnings := s.passGate(); warnings != "" {
		t.Error(warnings)
	}
	s.wantEqualReplicas(short)
	s.wantRestarts(map[int]int{3: 1})
	s.waitForOutput(0, "cluster check --deep")
	s.wait("the short replicas to be deleted", func(context.Context) error {
		if kept, _ := filepath.Glob(filepath.Join(s.StoreDir(3), "jetstream", "_unibus", "short", "*")); len(kept) > 0 {
			return fmt.Errorf("%v", kept)
		}
		return nil
	})
}

// While another node is down, a short replica stays, and hands over whatever it is elected for. If a consumer has skipped messages
// meanwhile, status says which, also after the repair and a restart, until an operator ends that.
func TestShortReplicaThatHasLedAConsumer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	c := s.leaveShort(3, func(round int, js jetstream.JetStream) []changedStream {
		return prepareChanges(t, js, rand.New(rand.NewPCG(1, 0)), round, 2) // limits, which keep what was skipped
	}, cluster.NATS, cluster.Authcallout)[0] // without its membership service, so that the consumer can skip at leisure
	moveConsumerLeader(t, c.js, c.stream, c.consumer, "n3")
	lost := c.drain(t)
	if len(lost) == 0 {
		t.Fatal("the short replica has skipped nothing")
	}
	s.Resume(3, cluster.Membership)
	cluster.WaitFor(t, 2*time.Minute, "n3 to find its loss", func() error {
		if s.countLogLines("a consumer may have skipped messages") == 0 {
			return errors.New("it has not")
		}
		return nil
	})
	s.Kill(2)
	newDisk := newDiskSite{damageSite: s.damageSite}
	newDisk.wantNoRestart("beside a dead node")
	newDisk.wantStepDownSeenFrom(1, "CONSUMER", c.stream+"."+c.consumer)
	newDisk.wantStepDownSeenFrom(1, "STREAM", c.stream)

	s.StartNode(2)
	s.passGate()
	s.wantEqualReplicas([]changedStream{c})
	s.Term(3)
	s.StartNode(3)
	skipped := fmt.Sprintf("n3: consumer c of shop/%s may have skipped messages from %d to %d", c.stream, lost[0], lost[len(lost)-1])
	s.waitForWarning(skipped, "cluster refill n3 --stream _in_doubt_")
	end, err := s.StoreCommand(3, "clear", "_in_doubt_")
	noError(t, err)
	noError(t, end.Run())
	s.waitForNoWarning()
}

// If two replicas are short, no node replaces anything by itself. The fullest leads, and the command that status names copies from it.
func TestTwoShortReplicasNeedAnOperator(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startShortSite(t, cluster.Options{})
	s.Pause(1, cluster.Membership) // so that n3 is not repaired first
	var c changedStream
	for round := 0; c.consumption == nil; round++ {
		if round == 5 {
			t.Fatal("no stream had two short replicas")
		}
		var streams []changedStream
		for i := range 8 {
			streams = append(streams, changedStream{consumption: newConsumption(s.js, fmt.Sprint("TWICE", round, "_", i), "c")})
			streams[i].configure(t, jetstream.StreamConfig{MaxMsgs: 2}, "*")
		}
		for _, step := range []struct{ node, limit int }{{3, 10}, {2, 1000}} {
			for _, stream := range streams {
				moveLeader(t, s.js, stream.stream, "n1")
			}
			s.Pause(step.node)
			for _, stream := range streams {
				stream.configure(t, jetstream.StreamConfig{MaxMsgs: int64(step.limit)}, "")
				stream.publish(t, fmt.Sprint("until", step.limit), 10)
			}
			s.Resume(step.node)
			for _, stream := range streams {
				if counts := s.counts("APP_shop", stream.stream); counts[0] == 20 && counts[1] < counts[2] && counts[2] < 20 {
					c = stream
				}
			}
		}
	}
	s.Resume(1, cluster.Membership)
	s.waitForWarning("n2: its replica of shop/" + c.stream + " differs from the others")
	if warnings := s.passGate(); !strings.Contains(warnings, "the replicas of the other nodes may lack some too") {
		t.Errorf("the gate warns: %q", warnings)
	}
	s.waitForWarning("n2: its replica of shop/"+c.stream+" differs from the others", "cluster refill n2 --stream _in_doubt_")
	s.waitForWarning("n1: its replica of shop/"+c.stream+" has messages that both others lack", "cluster check --deep")
	if counts := s.counts("APP_shop", c.stream); counts[0] != 20 || counts[1] == 20 || counts[2] == 20 {
		t.Fatalf("the replicas have %v messages", counts)
	}
	(&newDiskSite{damageSite: s.damageSite}).wantStepDownSeenFrom(1, "STREAM", c.stream)
	s.wait("n1 to lead", func(context.Context) error {
		if leader := s.leaderOf(c.stream); leader != 1 {
			return fmt.Errorf("n%d leads", leader)
		}
		return nil
	})

	s.refillDoubts(2)
	s.waitForNoWarning()
	for _, node := range []string{"n3", "n2"} {
		leadFrom(t, s.js, c.stream, c.consumer, node)
		wantMessages(t, s.js, c.stream, 20)
	}
	if lost := c.drain(t); len(lost) > 0 {
		t.Errorf("the consumer has skipped %v", lost)
	}
}

// A node does not restart by itself while it has the only copy of a memory stream. The gate then warns, and names one command.
func TestShortReplicaIsLeftToTheOperator(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.turnOffCatchUp()
	l.run(0, "account add shop --streams 100")
	js := l.connectShop()
	cache := jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage, Replicas: 1}
	node := createStream(t, js, cache, 0)
	command := "cluster refill " + node + " --stream _in_doubt_"
	l.run(0, command, "has no replica in doubt")
	streams := prepareChanges(t, js, rand.New(rand.NewPCG(1, 0)), 0, 20)
	l.run(0, "local node kill "+node)
	changeAndPublish(t, streams, 10)
	l.run(0, "local up")
	createStream(t, js, cache, 1)

	l.run(0, "cluster gate", "WARNING: "+node, "a restart would lose a memory stream", command)
	l.run(1, "cluster check", "of its replicas may lack messages", command)
	l.run(2, command, "needs --yes")
	wantMessages(t, js, "CACHE", 1)
	l.run(0, command+" --yes", "has copied")
	for _, c := range streams {
		leadFrom(t, js, c.stream, c.consumer, node)
		if lost := c.drain(t); len(lost) > 0 {
			t.Errorf("the consumer of %s has skipped %v", c.stream, lost)
		}
	}
}
