package accounts

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A program makes a fixed series of changes to streams of every kind, while one node is stopped, another is killed, and
// then all are killed. No disk is damaged, so no node reports damage or restarts its server, no warning stays, and a
// backup is complete. The only warning is for a memory stream that the test sees to be empty.
//
// This is the repeatable form of TestProgramsCauseNoFalseAlarm. Each step ends before the next begins, which rules out
// the races in which nats-server really loses messages or stalls.
func TestFixedChangesCauseNoFalseAlarm(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startFixedSite(t)
	s.writeAndConsume()
	s.removeMessages()

	// One node misses some changes, first after a clean stop and then after a crash.
	s.stopNodes(1)
	s.waitServing([]int{2, 3})
	s.writeAndConsume()
	s.startAndSettle(1)

	s.Kill(2)
	s.waitServing([]int{1, 3})
	s.writeAndConsume()
	s.removeMessages()
	s.startAndSettle(2)

	// All nodes crash, and replay their logs.
	s.writeAndConsume()
	for _, i := range s.Nodes() {
		s.Kill(i)
	}
	s.startAndSettle(s.Nodes()...)

	// These changes come after the crashes, because replaying them can make replicas really differ.
	s.changeSettings()
	s.writeAndConsume()
	s.restoreFromBackup()

	// A start reads the files that all these changes have left. It also empties a memory stream with one replica.
	createStream(t, s.js, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage, Replicas: 1}, 3)
	s.stopNodes(s.Nodes()...)
	for _, i := range s.Nodes() {
		s.StartNode(i)
	}
	s.waitServing(s.Nodes())
	wantMessages(t, s.js, "CACHE", 0)
	s.waitForOnlyWarning(condition.MemoryStreamEmptied, "shop/CACHE")

	s.deleteStream("CACHE")
	s.settle()
	cluster.Hold(t, 45*time.Second, "no alarm", func() error { return errors.Join(s.findVerdict(), s.findWarning()) })
}

// fixedSite has a stream of every kind in the account shop. Each has three replicas and the consumer "worker".
type fixedSite struct {
	*churnSite
	js      jetstream.JetStream
	streams []*churnStream
	writes  uint64 // counts the series of writes, and seeds the next one
}

func startFixedSite(t *testing.T) *fixedSite {
	t.Helper()
	s := &fixedSite{churnSite: startChurnSite(t, tier.DefaultSeed)}
	s.js = s.connect("shop")

	for i, kind := range churnKinds() {
		stream := &churnStream{js: s.js, kind: kind, name: oddNames[i], prefix: fmt.Sprint("kind", i)}
		s.streams = append(s.streams, stream)
		eventually(t, "the stream "+kind.name, func(ctx context.Context) error {
			if err := stream.create(ctx, 3, s.streams[0].name); err != nil {
				return err
			}
			_, err := s.js.CreateConsumer(ctx, stream.name, jetstream.ConsumerConfig{Durable: "worker", AckWait: time.Second})
			return err
		})
	}
	return s
}

// change applies a change to the stream of the given kind, and repeats it until it succeeds.
func (s *fixedSite) change(kind, what string, apply func(context.Context, *churnStream, jetstream.Stream) error) {
	s.t.Helper()
	i := slices.IndexFunc(s.streams, func(stream *churnStream) bool { return stream.kind.name == kind })
	retryBriefly(s.t, kind+": "+what, func(ctx context.Context) error {
		handle, err := s.js.Stream(ctx, s.streams[i].name)
		if err != nil {
			return err
		}
		return apply(ctx, s.streams[i], handle)
	})
}

// writeAndConsume writes twelve times to every stream, and acknowledges up to five of its messages.
func (s *fixedSite) writeAndConsume() {
	s.t.Helper()
	for _, kind := range churnKinds() {
		s.writes++
		s.change(kind.name, "write and consume", func(ctx context.Context, stream *churnStream, handle jetstream.Stream) error {
			stream.random = rand.New(rand.NewPCG(s.writes, 0)) // a retry writes the same again
			for n := 0; n < 12 && kind.write != nil; n++ {
				if err := kind.write(ctx, stream); err != nil {
					return err
				}
			}
			return acknowledgeSome(ctx, handle)
		})
	}
}

func acknowledgeSome(ctx context.Context, handle jetstream.Stream) error {
	consumer, err := handle.Consumer(ctx, "worker")
	if err != nil {
		return err
	}
	batch, err := consumer.FetchNoWait(5)
	if err != nil {
		return err
	}

	for m := range batch.Messages() {
		err = errors.Join(err, m.DoubleAck(ctx))
	}
	return errors.Join(err, batch.Error())
}

// removeMessages deletes, erases and purges messages, which leaves gaps and tombstones in the files of the streams.
func (s *fixedSite) removeMessages() {
	s.t.Helper()
	for _, kind := range []string{"limits", "small blocks", "compressed", "memory"} {
		s.change(kind, "delete the last message", func(ctx context.Context, stream *churnStream, handle jetstream.Stream) error {
			last, err := handle.GetLastMsgForSubject(ctx, stream.prefix+".>")
			if err != nil {
				return err
			}
			return handle.DeleteMsg(ctx, last.Sequence)
		})
		s.change(kind, "erase the first message", func(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
			return handle.SecureDeleteMsg(ctx, handle.CachedInfo().State.FirstSeq)
		})
		s.change(kind, "purge a subject", func(ctx context.Context, stream *churnStream, handle jetstream.Stream) error {
			return handle.Purge(ctx, jetstream.WithPurgeSubject(stream.prefix+".topic0"))
		})
	}

	for _, kind := range []string{"work queue", "rollups"} {
		s.change(kind, "purge", func(ctx context.Context, _ *churnStream, handle jetstream.Stream) error { return handle.Purge(ctx) })
	}
}

// changeSettings changes limits, compression and the number of replicas, and recreates a stream under its old name.
func (s *fixedSite) changeSettings() {
	s.t.Helper()
	update := func(kind, what string, edit func(*jetstream.StreamConfig)) {
		s.t.Helper()
		s.change(kind, what, func(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
			config := handle.CachedInfo().Config
			edit(&config)
			_, err := s.js.UpdateStream(ctx, config)
			return err
		})
	}

	// Afterwards, nothing in the settings explains the messages that are gone.
	update("limits", "lower a limit", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 1 })
	s.settle()
	update("limits", "lift the limit", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = -1 })

	update("small blocks", "compress", func(c *jetstream.StreamConfig) { c.Compression = jetstream.S2Compression })
	update("compressed", "stop compressing", func(c *jetstream.StreamConfig) { c.Compression = jetstream.NoCompression })

	for _, replicas := range []int{1, 3} {
		update("counters", fmt.Sprint("scale to ", replicas), func(c *jetstream.StreamConfig) { c.Replicas = replicas })
		s.settle()
	}

	createStream(s.t, s.js, jetstream.StreamConfig{Name: "AGAIN", Replicas: 3}, 10)
	s.deleteStream("AGAIN")
	createStream(s.t, s.js, jetstream.StreamConfig{Name: "AGAIN", Replicas: 3}, 2)
}

func (s *fixedSite) deleteStream(name string) {
	s.t.Helper()
	eventually(s.t, "the deletion of "+name, func(ctx context.Context) error {
		return (&churnProgram{js: s.js}).deleteForSure(ctx, &churnStream{name: name})
	})
}

func (s *fixedSite) startAndSettle(nodes ...int) {
	s.t.Helper()
	for _, i := range nodes {
		s.StartNode(i)
	}
	s.waitServing(s.Nodes())
	s.settle()
}

// settle waits until every replica has caught up, and the warnings about the last outage have ended.
func (s *fixedSite) settle() {
	s.t.Helper()
	s.WaitHealthy(time.Minute)
	s.want(s.t, 0, []string{"cluster", "gate"})
	cluster.WaitFor(s.t, 2*time.Minute, "the warnings to end", s.findWarning)
	noError(s.t, s.findVerdict())
}

// waitForOnlyWarning waits until the cluster has exactly one warning, which has this code and names the stream.
func (s *fixedSite) waitForOnlyWarning(code bus.FaultCode, stream string) {
	s.t.Helper()
	cluster.WaitFor(s.t, 2*time.Minute, "only the warning "+string(code), func() error {
		warnings, err := s.warnings()
		if err == nil && (len(warnings) != 1 || warnings[0].Code != code || !strings.Contains(warnings[0].What, stream)) {
			return fmt.Errorf("the warnings are %+v", warnings)
		}
		return err
	})
}
