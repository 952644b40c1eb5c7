package upstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A power cut can leave zeros at the end of a block. If the stream's index was written while that block was empty, the
// server takes the zeros for the block's checksum, believes the index, and stores the messages of its log a second time.
// The check of the store has to prevent that. If the first case fails, the server no longer needs the help.
func TestZerosAtTheEndOfABlock(t *testing.T) {
	tier.Long(t)
	for _, c := range []struct {
		name       string
		keepsIndex bool
		want       uint64
	}{
		{"with the old index, messages are counted twice", true, 8},
		{"without an index, the server cuts the zeros off", false, 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newEmptyRoom(t)
			r.restartCleanly() // writes the index
			r.fill(0, 3)
			r.waitMessages()
			r.crash()
			for i := range 3 {
				appendZeros(t, r.path(i, "BUS/streams/ROOM/msgs/1.blk"))
				if !c.keepsIndex {
					r.remove(i, "BUS/streams/ROOM/msgs/index.db")
				}
			}
			for i := range 3 {
				r.restart(i)
			}
			r.fill(0, 2)
			for _, count := range r.waitMessages() {
				if count != c.want {
					t.Errorf("a server counts %d of 5 messages, want %d", count, c.want)
				}
			}
		})
	}
}

func appendZeros(t *testing.T, path string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(make([]byte, 3000))
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}

// When a stream becomes empty, the server deletes its last block, and notes the last sequence in a tombstone that it does not
// sync. If a power cut takes that from all servers, each waits for a leader from which to copy the messages of its snapshot,
// and none is ever elected. The check of the store therefore writes the tombstone again.
func TestStreamWithoutItsLastTombstoneHasNoLeader(t *testing.T) {
	tier.Long(t)
	r := newEmptyRoom(t)
	r.fill(0, 1)
	r.waitMessages()
	r.restartCleanly() // writes a snapshot that has the message
	js := r.js(0)
	cluster.WaitFor(t, time.Minute, "the message to be deleted", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		s, err := js.Stream(ctx, "ROOM")
		if err == nil && s.CachedInfo().State.Msgs > 0 {
			err = s.DeleteMsg(ctx, 1)
		}
		return err
	})
	const block = "BUS/streams/ROOM/msgs/2.blk"
	var tombstone []byte
	cluster.WaitFor(t, time.Minute, "the tombstones", func() error {
		for i := range 3 {
			if tombstone, _ = os.ReadFile(filepath.Join(r.dir, fmt.Sprint("store", i), "jetstream", block)); len(tombstone) != 30 {
				return fmt.Errorf("server %d has %d bytes", i, len(tombstone))
			}
		}
		return nil
	})
	restartWith := func(content []byte) {
		r.crash()
		for i := range 3 {
			dir := r.path(i, "BUS/streams/ROOM/msgs")
			err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, filepath.Base(block)), content, 0o600))
			if err != nil {
				t.Fatal(err)
			}
			r.restart(i)
		}
	}

	restartWith(nil)
	js = r.js(0)
	cluster.Hold(t, 25*time.Second, "no leader", func() error {
		if leader := r.leader(js); leader != "" {
			return fmt.Errorf("%s leads: the server no longer needs the tombstone", leader)
		}
		return nil
	})
	restartWith(tombstone)
	r.fill(0, 1)
	if counts := r.waitMessages(); r.stored != 2 || slices.Max(counts) != 1 {
		t.Errorf("the next message is number %d, and the servers have %v", r.stored, counts)
	}
}

// Sometimes only the server's index records that a message was deleted, and a crash makes that index useless. So the
// message is back, unless a Raft log deletes it again. The manual says this of streams with one replica. If the test
// fails, the manual need not say so any more.
func TestDeletedMessageReturnsAfterCrash(t *testing.T) {
	tier.Long(t)
	for _, c := range []struct {
		name  string
		first uint64 // is deleted before 3 and 4

		wantOfOldest, want []uint64
	}{
		{"a block goes with the tombstone of the oldest message", 1, []uint64{1, 2, 5}, []uint64{1, 2, 5}},
		{"a block stays for a tombstone, and its last message gets none", 2, []uint64{1, 4, 5}, []uint64{1, 5}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := &damagedRoom{servers: start(t, 1, "jetstream { store_dir: '$STORE', sync_interval: always }\n")}
			ctx, js := t.Context(), r.js(0)
			if isBefore(js.Conn(), "v2.15.4") {
				c.want = c.wantOfOldest
			}
			s, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "ROOM", MaxBytes: 120_000}) // in blocks of 32 kB
			if err != nil {
				t.Fatal(err)
			}
			publish := func() error {
				_, err := js.Publish(ctx, "ROOM", make([]byte, 15_000))
				return err
			}
			err = errors.Join( // each line fills one block
				publish(), publish(),
				publish(), s.DeleteMsg(ctx, c.first), publish(),
				publish(), s.DeleteMsg(ctx, 3), s.DeleteMsg(ctx, 4),
			)
			if err != nil {
				t.Fatal(err)
			}
			_ = r.cmds[0].Process.Kill()
			_ = r.cmds[0].Wait()
			r.restart(0)
			if s, err = r.js(0).Stream(ctx, "ROOM"); err != nil {
				t.Fatal(err)
			}
			var stored []uint64
			for seq := uint64(1); seq <= 5; seq++ {
				if _, err := s.GetMsg(ctx, seq); err == nil {
					stored = append(stored, seq)
				}
			}
			if !slices.Equal(stored, c.want) {
				t.Errorf("the stream has %v, want %v", stored, c.want)
			}
		})
	}
}

// To replay its log after a crash, the server cuts the block with the snapshot's last message. It has forgotten that this block is
// compressed, cuts the file at the uncompressed offset, and so destroys it, on every server. The check of the store therefore
// decompresses that block first. From 2.15.4 on the server needs no help, which can go when no node may run an older one.
func TestReplayDestroysCompressedBlock(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := &damagedRoom{servers: start(t, 3, "jetstream { store_dir: '$STORE', sync_interval: always }\n")}
	createReplicatedStream(t, r.js(0), jetstream.StreamConfig{Name: "ROOM", MaxBytes: 120_000, Compression: jetstream.S2Compression})
	publish := func(upTo uint64) {
		js := r.js(0)
		cluster.WaitFor(t, time.Minute, "messages to be stored", func() error {
			for r.stored < upTo {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				ack, err := js.Publish(ctx, "ROOM", make([]byte, 3000))
				if cancel(); err != nil {
					return err
				}
				r.stored = ack.Sequence
			}
			return nil
		})
		r.waitMessages()
	}
	waitForBlocks := func(what string, isWanted func(block []byte) bool) {
		cluster.WaitFor(t, time.Minute, what, func() error {
			for i := range 3 {
				if block, _ := os.ReadFile(r.path(i, "BUS/streams/ROOM/msgs/1.blk")); !isWanted(block) {
					return fmt.Errorf("server %d has %d bytes: %.20q", i, len(block), block)
				}
			}
			return nil
		})
	}
	isCompressed := func(block []byte) bool { return bytes.HasPrefix(block, []byte("cmp")) }
	publish(3)
	r.restartCleanly() // writes a snapshot
	publish(15)        // in blocks of 32 kB
	waitForBlocks("the first block to be compressed", isCompressed)
	r.crash()
	for i := range 3 {
		r.restart(i)
	}
	if js := r.js(0); !isBefore(js.Conn(), "v2.15.4") {
		cluster.WaitFor(t, time.Minute, "every message to be readable", func() error {
			s, err := js.Stream(t.Context(), "ROOM")
			for seq := uint64(1); err == nil && seq <= r.stored; seq++ {
				_, err = s.GetMsg(t.Context(), seq)
			}
			return err
		})
		return
	}
	waitForBlocks("the compressed files to be filled up with zeros", func(block []byte) bool {
		return isCompressed(block) && bytes.Contains(block, make([]byte, 5000))
	})
}

// After a crash the server goes back to its snapshot and replays its log, but skips a purge that keeps some messages. That replica
// then has more than the others, for good, and status warns of the difference. If the test fails, the manual need not say so.
func TestReplaySkipsPurgeThatKeeps(t *testing.T) {
	tier.Long(t)
	r := newEmptyRoom(t)
	r.fill(0, 3)
	s, err := r.js(0).Stream(t.Context(), "ROOM")
	if err == nil {
		err = s.Purge(t.Context(), jetstream.WithPurgeKeep(1))
	}
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // by then each server has stored that the purge is committed
		r.fill(0, 1)
		r.waitMessages()
	}
	_ = r.cmds[0].Process.Kill()
	_ = r.cmds[0].Wait()
	r.restart(0)
	r.fill(1, 1)
	counts := r.waitMessages()
	if slices.Max(counts) != slices.Min(counts)+2 {
		t.Errorf("the servers have %v messages, want two more on the one that has crashed", counts)
	}
}

// A power cut can keep the list of expiries, and lose the tombstone of a message that has expired. That message is then back, and
// stays. Without the list the server finds it in the blocks, so the check of the store removes the list after a crash.
func TestStaleExpiriesKeepMessage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const tombstoneLen = 30
	r := &damagedRoom{servers: start(t, 1, "jetstream { store_dir: '$STORE', sync_interval: always }\n")}
	js := r.js(0)
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ROOM", AllowMsgTTL: true}); err != nil {
		t.Fatal(err)
	}
	has := func(want uint64) func() error {
		return func() error {
			s, err := js.Stream(t.Context(), "ROOM")
			if err == nil && s.CachedInfo().State.Msgs != want {
				err = fmt.Errorf("the stream has %d messages, want %d", s.CachedInfo().State.Msgs, want)
			}
			return err
		}
	}
	for _, ttl := range []time.Duration{time.Hour, time.Second} {
		if _, err := js.Publish(t.Context(), "ROOM", nil, jetstream.WithMsgTTL(ttl)); err != nil {
			t.Fatal(err)
		}
	}
	cluster.WaitFor(t, time.Minute, "the expiry", has(1))
	r.stop(0)
	block := r.path(0, "BUS/streams/ROOM/msgs/1.blk")
	info, err := os.Stat(block)
	if err == nil {
		err = os.Truncate(block, info.Size()-tombstoneLen)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.restart(0)
	js = r.js(0)
	cluster.WaitFor(t, time.Minute, "the message to be back", has(2))
	cluster.Hold(t, 3*time.Second, "the message stays", has(2))

	r.stop(0)
	r.remove(0, "BUS/streams/ROOM/msgs/thw.db", "BUS/streams/ROOM/msgs/index.db")
	r.restart(0)
	js = r.js(0)
	cluster.WaitFor(t, time.Minute, "the second expiry", has(1))
}

func (r *damagedRoom) restartCleanly() {
	for i := range 3 {
		r.stop(i)
	}
	for i := range 3 {
		r.restart(i)
	}
}

func (r *damagedRoom) crash() {
	for i := range 3 {
		_ = r.cmds[i].Process.Kill()
	}
	for i := range 3 {
		_ = r.cmds[i].Wait()
	}
}
