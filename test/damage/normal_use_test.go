package damage

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestDamageIsNotSeenInNormalUse removes messages in every way that unibus has, so that the servers rewrite and
// delete block files all the time. Meanwhile nodes stop and crash, also all at once. No check may find damage.
func TestDamageIsNotSeenInNormalUse(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	seed := numberFromEnv(t, "UNIBUS_DAMAGE_SEED", int(tier.Seed(t)))
	t.Logf("UNIBUS_DAMAGE_SEED=%d", seed)
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	w := newDamageWorld(t, cluster.Options{})
	ctx, stop := context.WithCancel(t.Context())
	var work sync.WaitGroup
	defer work.Wait()
	defer stop()
	done := map[string]*atomic.Int64{}
	for name, step := range w.removalSteps() {
		count := new(atomic.Int64)
		done[name] = count
		work.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				limited, cancel := context.WithTimeout(ctx, 3*time.Second)
				if step(limited, n) == nil {
					count.Add(1)
				}
				cancel()
				cluster.Wait(ctx, 200*time.Millisecond)
			}
		})
	}
	undamaged := func() error {
		for _, i := range w.Nodes() {
			if log, _ := os.ReadFile(w.LogFile(i, cluster.StoreCheck)); len(log) > 0 {
				return errors.New(w.Node(i) + ": " + string(log))
			}
		}
		return nil
	}
	for round := range numberFromEnv(t, "UNIBUS_DAMAGE_CRASHES", 9) {
		cluster.Hold(t, 8*time.Second+time.Duration(random.IntN(8000))*time.Millisecond, "no damage", undamaged)
		switch node := 1 + random.IntN(3); round % 3 {
		case 0:
			w.Kill(node)
		case 1:
			w.Term(node)
		default:
			w.Kill(1)
			w.Kill(2)
			w.Kill(3)
		}
		cluster.Wait(t.Context(), time.Duration(random.IntN(8000))*time.Millisecond)
		w.waitHealthy()
	}
	cluster.Hold(t, 10*time.Second, "no damage", undamaged)
	for name, count := range done {
		if t.Logf("%s: %d steps", name, count.Load()); count.Load() < 50 {
			t.Errorf("%s was hardly tried", name)
		}
	}
}

// removalSteps returns steps that store and remove messages, by name. n counts the calls of each.
func (w *damageWorld) removalSteps() map[string]func(ctx context.Context, n int) error {
	rooms := w.js("ROOM_x")
	put := func(ctx context.Context, name, key string, size int, opts ...jetstream.PublishOpt) (uint64, error) {
		ack, err := w.js(name).Publish(ctx, w.subjectOf(name, key), randomBytes(size), opts...)
		if err != nil {
			return 0, err
		}
		return ack.Sequence, nil
	}
	// The services leave these streams alone, because no room has their names. With a limit of 120 KiB a block has 32.
	config := func(name string, edit func(*jetstream.StreamConfig)) jetstream.StreamConfig {
		c := jetstream.StreamConfig{Name: name, Subjects: []string{w.subjectOf(name, "")}, Replicas: 3, MaxBytes: 120 << 10}
		edit(&c)
		return c
	}
	limited := func(name string, size int, edit func(*jetstream.StreamConfig)) func(context.Context, int) error {
		return func(ctx context.Context, _ int) error {
			_, err := put(ctx, name, "", size)
			if errors.Is(err, jetstream.ErrNoStreamResponse) {
				_, _ = rooms.CreateStream(ctx, config(name, edit))
			}
			return err
		}
	}
	deleted, recreated := limited("ROOM_deleted", 100, func(*jetstream.StreamConfig) {}), limited("ROOM_recreated", 9000, func(*jetstream.StreamConfig) {})
	return map[string]func(context.Context, int) error{
		"limit of bytes":    limited("ROOM_bytes", 200_000, func(c *jetstream.StreamConfig) { c.MaxBytes = 9 << 20 }),
		"small room":        limited("ROOM_small", 5000, func(*jetstream.StreamConfig) {}),
		"limit of messages": limited("ROOM_count", 9000, func(c *jetstream.StreamConfig) { c.MaxMsgs = 3 }),
		"limit of age":      limited("ROOM_age", 5000, func(c *jetstream.StreamConfig) { c.MaxAge = 2 * time.Second }),
		"deletions": func(ctx context.Context, n int) error {
			if n%20 == 0 {
				return deleted(ctx, n)
			}
			s, err := rooms.Stream(ctx, "ROOM_deleted")
			if err != nil {
				return err
			}
			seq, err := put(ctx, "ROOM_deleted", "", 20_000)
			if err != nil {
				return err
			}
			return s.SecureDeleteMsg(ctx, seq-1)
		},
		"deleted streams": func(ctx context.Context, n int) error {
			if n%30 == 29 {
				return rooms.DeleteStream(ctx, "ROOM_recreated")
			}
			return recreated(ctx, n)
		},
		"replaced keys": func(ctx context.Context, n int) error {
			_, err := put(ctx, stream.Name(stream.RoomKeys), fmt.Sprint(n%23), 200_000)
			return err
		},
		"expiring records": func(ctx context.Context, n int) error {
			_, err := put(ctx, stream.Name(stream.Users), fmt.Sprint(n%7), 60_000, jetstream.WithMsgTTL(2*time.Second))
			return err
		},
		"purged files": func(ctx context.Context, n int) error {
			if n%30 != 29 {
				_, err := put(ctx, files.Stream, fmt.Sprintf("file%d.%d", n/30, n), 400_000)
				return err
			}
			s, err := rooms.Stream(ctx, files.Stream)
			if err != nil {
				return err
			}
			return s.Purge(ctx, jetstream.WithPurgeSubject(w.subjectOf(files.Stream, fmt.Sprintf("file%d.>", n/30))))
		},
	}
}
