package upstream

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// damagedRoom is a stream on three bare servers, of which the test stops and damages some.
type damagedRoom struct {
	*servers
	stored uint64
}

// newDamagedRoom returns a stream with two blocks and a snapshot.
func newDamagedRoom(t *testing.T) *damagedRoom {
	r := newEmptyRoom(t)
	r.fill(0, 40)
	return r
}

func newEmptyRoom(t *testing.T) *damagedRoom {
	t.Parallel()
	r := &damagedRoom{servers: start(t, 3, "jetstream { store_dir: '$STORE', sync_interval: always }\n")}
	createReplicatedStream(t, r.js(0), jetstream.StreamConfig{Name: "ROOM", Subjects: []string{"room"}})
	return r
}

// fill stores messages through a server. After 40 of them the leader replaces its log by a snapshot.
func (r *damagedRoom) fill(i, n int) {
	js, data := r.js(i), make([]byte, 250_000)
	want := r.stored + uint64(n)
	cluster.WaitFor(r.t, time.Minute, "messages to be stored", func() error {
		for r.stored < want {
			_, _ = rand.Read(data)
			ctx, cancel := context.WithTimeout(r.t.Context(), 2*time.Second)
			ack, err := js.Publish(ctx, "room", data)
			if cancel(); err != nil {
				return err
			}
			r.stored = ack.Sequence
		}
		return nil
	})
}

// path returns the one file in the store of a server that matches a pattern.
func (r *damagedRoom) path(i int, pattern string) string {
	found, _ := filepath.Glob(filepath.Join(r.dir, fmt.Sprint("store", i), "jetstream", pattern))
	if len(found) != 1 {
		r.t.Fatalf("%s is %v: the layout of the store has changed, which internal/storecheck of membership reads", pattern, found)
	}
	return found[0]
}

func (r *damagedRoom) remove(i int, patterns ...string) {
	for _, pattern := range patterns {
		if err := os.RemoveAll(r.path(i, pattern)); err != nil {
			r.t.Fatal(err)
		}
	}
}

// leader asks a server for the leader of the stream. It returns "" if there is none.
func (r *damagedRoom) leader(js jetstream.JetStream) string {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Second)
	defer cancel()
	if s, err := js.Stream(ctx, "ROOM"); err == nil && s.CachedInfo().Cluster != nil {
		return s.CachedInfo().Cluster.Leader
	}
	return ""
}

// waitMessages waits until all three servers have the newest message, and returns how many each has.
func (r *damagedRoom) waitMessages() (counts []uint64) {
	system := r.connect(r.t, 2, "sys")
	cluster.WaitFor(r.t, 2*time.Minute, "all replicas to catch up", func() error {
		held, err := sys.Replicas(r.t.Context(), system, "BUS", "ROOM", 3)
		counts = nil
		for _, state := range held {
			if state.LastSeq == r.stored {
				counts = append(counts, state.Messages)
			}
		}
		if len(counts) < 3 {
			return fmt.Errorf("%+v, %w", held, err)
		}
		return nil
	})
	slices.Sort(counts)
	return counts
}

// A server takes the messages of a lost block for deleted, and a follower that catches up from its snapshot deletes
// them too. That is why membership checks the store (internal/guard/storecheck). If this fails, the server may have learnt
// to protect itself.
func TestDamageSpreadsFromALeader(t *testing.T) {
	tier.Long(t)
	r := newDamagedRoom(t)
	r.stop(2)
	r.remove(2, "BUS/streams/ROOM/msgs/1.blk")
	r.restart(2)
	js := r.js(1)
	r.stop(0)
	cluster.WaitReady(t, time.Minute, "the damaged server to lead", func() error {
		if r.leader(js) == "s2" {
			return nil
		}
		_, err := js.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN.ROOM", []byte(`{"placement":{"preferred":"s2"}}`), time.Second)
		return errors.Join(errors.New("it does not"), err)
	})
	r.fill(1, 80)
	r.restart(0)
	if counts := r.waitMessages(); counts[1] == r.stored || counts[2] != r.stored {
		t.Errorf("the replicas have %v of %d messages: the follower has not taken over the leader's loss", counts, r.stored)
	}
}

// The check of the store sets a replica aside in three ways, and relies on this for each: beside a replica that lacks
// confirmed messages, it elects nobody until the third one is back. Then it is filled completely.
func TestDamageSetAsideLosesNothing(t *testing.T) {
	tier.Long(t)
	for name, removed := range map[string][]string{
		"messages":        {"BUS/streams/ROOM"},
		"only the blocks": {"BUS/streams/ROOM/msgs"},
		"log":             {"BUS/streams/ROOM", "SYS/_js_/S-*/msgs", "SYS/_js_/S-*/snapshots"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newDamagedRoom(t)
			r.stop(0)
			r.fill(1, 3) // only s1 and s2 have these
			r.stop(2)
			r.stop(1)
			r.remove(2, removed...)
			r.restart(2)
			r.restart(0)
			js := r.js(0)
			cluster.Hold(t, 25*time.Second, "no leader", func() error { // three elections fit into it
				if leader := r.leader(js); leader != "" {
					return errors.New(leader + " leads without confirmed messages: setting a replica aside can lose them")
				}
				return nil
			})
			r.restart(1)
			if counts := r.waitMessages(); counts[0] != r.stored {
				t.Errorf("the replicas have %v of %d messages", counts, r.stored)
			}
		})
	}
}

// The store check reads in the log of the meta group whether a stream without Raft files was being deleted.
func TestMetaLogNamesTheGroupOfADeletedStream(t *testing.T) {
	tier.Long(t)
	r := newEmptyRoom(t)
	js := r.js(0)
	r.fill(0, 1)
	r.waitMessages()
	group := filepath.Base(r.path(0, "SYS/_js_/S-*"))
	if err := js.DeleteStream(t.Context(), "ROOM"); err != nil {
		t.Fatal(err)
	}
	removal := regexp.MustCompile(`\x00\x02\{"client":[^\n]*"group":\{"name":"` + group + `"`)
	cluster.WaitFor(t, time.Minute, "the entry", func() error {
		log, err := os.ReadFile(r.path(0, "SYS/_js_/_meta_/msgs/*.blk"))
		if err == nil && !removal.Match(log) {
			err = errors.New("no entry removes the group: see isHalfDeleted in internal/storecheck of membership")
		}
		return err
	})
}
