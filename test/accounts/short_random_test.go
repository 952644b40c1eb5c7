package accounts

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Settings of streams, consumers and rooms change while a node is paused, cut off, stopped or killed. Once the gate is open, each node
// can lead everything, and every confirmed message is delivered.
func TestChangesDuringAnAbsenceLoseNoMessage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	testChangesDuringAbsences(startShortSite(t, cluster.Options{Networks: true}))
}

func testChangesDuringAbsences(s shortSite) {
	t := s.t
	random := rand.New(rand.NewPCG(tier.Seed(t), 0))
	firstNode := random.IntN(3)
	for round, at := range random.Perm(len(absences)) {
		away, node := absences[at], (firstNode+round)%3+1
		other := node%3 + 1
		streams := prepareChanges(t, s.programAt(other), random, round, 10)
		rooms := s.prepareRooms(other, round, 3)

		// A request can't be recorded while the audit log elects a leader, which would rightly cause a warning.
		control, err := jetstream.New(s.Ops())
		noError(t, err)
		moveLeader(t, control, stream.Audit, s.Node(other))

		away.begin(s.Cluster, node)
		raised := 0
		for _, room := range rooms[1:] {
			if s.raiseAndPublish(other, room) {
				raised++
			}
		}
		changeAndPublish(t, streams, 10)
		away.end(s.Cluster, node)
		returnedAt := time.Now()
		s.raiseAndPublish(other, rooms[0]) // while the node catches up
		shortBefore := s.countLogLines("replica of a stream is short")
		warnings := s.passGate()
		t.Logf("%s was %s; %d rooms were raised meanwhile; the gate opened after %s; short replicas so far: %d (%d before the gate); restarts: %v\n%s",
			s.Node(node), away.name, raised, time.Since(returnedAt).Round(time.Second), s.countLogLines("replica of a stream is short"),
			shortBefore, s.restarts, warnings)
		if warnings != "" {
			t.Errorf("the gate has opened with warnings: %s", warnings)
		}

		var all []*consumption
		for _, c := range streams {
			all = append(all, c.consumption)
		}
		for _, room := range rooms {
			all = append(all, room.consumption)
		}
		for turn := range 3 {
			leader := (node+turn-1)%3 + 1
			for _, c := range streams {
				leadFrom(t, c.js, c.stream, c.consumer, s.Node(leader))
			}
			for _, room := range rooms {
				s.leadRoomFrom(room, leader)
			}
			for _, c := range all {
				if missing := len(c.missing()); missing > 0 {
					retryBriefly(t, "messages of "+c.stream, func(ctx context.Context) error { return c.take(ctx, min(missing, 4)) })
				}
			}
		}
		for _, c := range all {
			if lost := c.drain(t); len(lost) > 0 {
				t.Errorf("after %s was %s, the consumer of %s has skipped the confirmed messages %v", s.Node(node), away.name, c.stream, lost)
			}
		}
		if t.Failed() {
			return
		}
	}
}

// With workers that pull all the time, a node that returns can lead a consumer before its replica is found short. This test counts the
// losses beside bare servers, and how many of them status names. It must name each loss in a stream that still has the messages.
func TestLossesOfBusyWorkersBesideBareServers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	seed := tier.Seed(t)
	t.Run("unibus", func(t *testing.T) {
		s := startShortSite(t, cluster.Options{Networks: true})
		lost := countLossesOfWorkers(t, s.Cluster, seed, s.programAt, func() { s.passGate() })
		status := s.CLI("status", "--json").Stdout
		named := 0
		for stream, seqs := range lost {
			for _, seq := range seqs {
				if namesSkip(status, stream, seq) {
					named++
				} else if !hasInterestRetention(stream) {
					t.Errorf("status does not say that the consumer of %s has skipped message %d", stream, seq)
				}
			}
		}
		t.Logf("status names %d of the lost messages, and %d consumers; restarts: %v", named, strings.Count(status, "may have skipped"), s.restarts)
	})
	t.Run("bare", func(t *testing.T) {
		program := team.NewPerson(t, "program")
		c := cluster.Start(t, cluster.Options{Networks: true, Long: true, Edit: withBareAccount(t, program)})
		connect := func(node int) jetstream.JetStream {
			nc, err := c.Dial(node, append(reconnectingOptions(), team.KeyOfPerson(program))...)
			noError(t, err)
			js, err := jetstream.New(nc)
			noError(t, err)
			return js
		}
		countLossesOfWorkers(t, c, seed, connect, func() { c.WaitHealthy(2 * time.Minute) })
	})
}

func hasInterestRetention(stream string) bool {
	return slices.ContainsFunc(settingChanges, func(c settingChange) bool {
		return strings.HasPrefix(stream, c.name) && c.after.Retention == jetstream.InterestPolicy
	})
}

// withBareAccount replaces the accounts and the auth callout with one account, whose only user is program.
func withBareAccount(t *testing.T, program *team.Person) func(*cluster.Layout) error {
	const accounts = "system_account: SYS\naccounts {\n  SYS { users: [{ nkey: %s }] }\n  APP { jetstream: enabled, users: [{ nkey: %s }] }\n}\n"
	return func(l *cluster.Layout) error {
		for i := range l.Ports {
			text := fmt.Appendf(nil, accounts, team.PublicKey(t, l.Seed("sys")), program.Key().NKey())
			if err := os.WriteFile(filepath.Join(l.Etc(i+1), "nats", "conf.d", "accounts.conf"), text, 0o600); err != nil {
				return err
			}
		}
		return nil
	}
}

// namesSkip reports whether the output of status says that the consumer of a stream may have skipped a message.
func namesSkip(status, stream string, seq uint64) bool {
	for _, rest := range strings.Split(status, "consumer c of shop/"+stream+" may have skipped messages ")[1:] {
		var first, last uint64
		if _, err := fmt.Sscanf(rest, "from %d to %d", &first, &last); err == nil && first <= seq && seq <= last {
			return true
		}
	}
	return false
}

// countLossesOfWorkers changes streams during each absence, beside slow workers. After settle, the next node restarts, as in a rollout.
// It returns the confirmed messages that were never delivered, by stream.
func countLossesOfWorkers(t *testing.T, c *cluster.Cluster, seed uint64, connect func(node int) jetstream.JetStream, settle func()) map[string][]uint64 {
	const messages, workTime = 100, time.Second
	random := rand.New(rand.NewPCG(seed, 0))
	lost, total, losses := map[string][]uint64{}, 0, 0
	for round, away := range absences {
		node := round%3 + 1
		stays, restarts := node%3+1, (node+1)%3+1
		streams := prepareChanges(t, connect(stays), random, round, len(settingChanges))
		away.begin(c, node)
		ctx, stopWorkers := context.WithCancel(t.Context())
		var workers sync.WaitGroup
		for _, s := range streams {
			s.configure(t, s.after, "*")
		}
		for _, s := range streams {
			workers.Go(func() {
				for ctx.Err() == nil {
					_ = s.take(context.WithoutCancel(ctx), 1) // or the next pull tries again
					cluster.Wait(ctx, workTime)
				}
			})
		}
		for _, s := range streams {
			s.publish(t, "new", messages)
		}
		away.end(c, node)
		settle()
		c.Term(restarts)
		c.StartNode(restarts)
		settle()
		stopWorkers()
		workers.Wait()
		lostInRound := 0
		for _, s := range streams {
			lost[s.stream] = s.drain(t)
			lostInRound += len(lost[s.stream])
			total += len(s.confirmed)
		}
		losses += lostInRound
		t.Logf("%s was %s: %d messages lost", c.Node(node), away.name, lostInRound)
	}
	t.Logf("%d of %d confirmed messages were never delivered", losses, total)
	return lost
}
