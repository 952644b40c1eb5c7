package storecheck

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func withoutBlock(number int) func(*fixture) {
	return func(f *fixture) { f.remove(f.stream(fmt.Sprintf("msgs/%d.blk", number))) }
}

// Certain damage sets the messages aside, with or without an earlier check. The consumers stay.
func TestAccountDamageIsSetAside(t *testing.T) {
	for name, damage := range map[string]func(*fixture){
		"flipped bit":  func(f *fixture) { f.edit(f.stream("msgs/2.blk"), flipBit) },
		"first record": func(f *fixture) { f.edit(f.stream("msgs/1.blk"), func(b []byte) []byte { b[30] ^= 1; return b }) },
		"last record": func(f *fixture) {
			f.edit(f.stream("msgs/3.blk"), func(b []byte) []byte { b[len(b)-20] ^= 1; return b })
		},
		"cut after record":  func(f *fixture) { f.edit(f.stream("msgs/2.blk"), keepRecords(5, 10)) },
		"first block gone":  withoutBlock(1),
		"middle block gone": withoutBlock(2),
		"last block gone":   withoutBlock(3),
		"compressed":        func(f *fixture) { f.compress(2); f.edit(f.stream("msgs/2.blk"), flipBit) },
	} {
		for _, retention := range []string{"limits", "workqueue", "interest"} {
			for _, hasLedger := range []bool{true, false} {
				f := newAccountFixture(t, `,"retention":"`+retention+`"`)
				f.write(f.stream("obs/lone/o.dat"), encodeStartState(7))
				if hasLedger && f.check() != (DamageNotice{}) {
					t.Fatal("intact files have a notice")
				}
				damage(f)
				n := f.check()
				if n.State != StateQuarantined || !n.AwaitsReplacement() || exists(f.stream("msgs")) || !exists(f.stream("obs/lone/o.dat")) {
					t.Errorf("%s, %s, ledger %v: %+v", name, retention, hasLedger, n)
				}
			}
		}
	}
}

// A block that the index names may have been removed since. If anything can have removed it, that is not damage.
func TestAccountRemovalIsNoDamage(t *testing.T) {
	var deletions [][]byte
	for seq := 1; seq <= 10; seq++ {
		deletions = append(deletions, fmt.Appendf(nil, "\x06"+`{"seq":%d}`, seq))
	}
	newMessage := func(f *fixture) { f.logAfterSnapshot(messageOperation("any", 1)) }
	for name, c := range map[string]struct {
		config string
		change func(*fixture)
	}{
		"acknowledged":     {`,"retention":"workqueue"`, func(f *fixture) { f.logAfterSnapshot(deletions...) }},
		"in the snapshot":  {"", func(f *fixture) { f.snapshot(30, 11, 30) }},
		"purged":           {"", func(f *fixture) { f.logAfterSnapshot([]byte("\x05{}")) }},
		"an unknown entry": {"", func(f *fixture) { f.logAfterSnapshot([]byte{99}) }},
		"replaced":         {`,"max_msgs_per_subject":1`, newMessage},
		"rolled up":        {`,"allow_rollup_hdrs":true`, newMessage},
		"pushed out":       {`,"max_bytes":3000`, newMessage},
		"expired":          {`,"max_age":300000000000`, func(f *fixture) { f.now = f.now.Add(5 * time.Minute) }},
		"no interest":      {`,"retention":"interest"`, func(f *fixture) { f.write(f.stream("msgs/4.blk"), encodeTombstone(blockKey(testStream, 4), 9, 1)) }},
		"a lost tombstone": {`,"retention":"interest"`, newMessage},
		"just after a start": {"", func(f *fixture) {
			written, err := os.Stat(f.stream("msgs/index.db"))
			f.must(err)
			f.now = written.ModTime()
			f.check()
			f.write(f.stream("meta.inf"), f.read(f.stream("meta.inf")))
		}},
		"limits were lower": {"", func(f *fixture) { f.write(f.stream("meta.inf"), f.read(f.stream("meta.inf"))) }},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newAccountFixture(t, c.config)
			f.check()
			c.change(f)
			withoutBlock(1)(f)
			if _, n := f.watch(newWatcher(f.open())); n != (DamageNotice{}) {
				t.Errorf("%s, while the server runs: %+v", name, n)
			}
			if n := f.check(); n != (DamageNotice{}) {
				t.Errorf("%s: %+v", name, n)
			}
		})
	}
}

// If a later index names a missing block again, the server believes that it still has the block. The block is then
// lost, whatever the retention.
func TestBlockThatIsNamedAgainIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAccountFixture(t, `,"retention":"interest"`)
		f.must(os.Chtimes(f.stream("msgs/index.db"), f.now, f.now))
		w := newWatcher(f.open())
		f.watch(w)
		withoutBlock(2)(f)
		for range 2 {
			if _, n := f.watch(w); n != (DamageNotice{}) {
				t.Fatalf("%+v", n)
			}
		}
		f.must(os.Chtimes(f.stream("msgs/index.db"), f.now, f.now))
		if _, n := f.watch(w); n.State != StateInUse || !n.NotCausedByApp {
			t.Errorf("%+v", n)
		}
	})
}

// Only damage in bytes that the check has read intact is proven. A program may have uploaded any other bytes.
func TestUploadedDamageIsNotProven(t *testing.T) {
	for _, wasRead := range []bool{true, false} {
		for name, damage := range map[string]func(*fixture){
			"flipped": func(f *fixture) {
				f.edit(f.stream("msgs/2.blk"), flipBit)
				f.must(os.Chtimes(f.stream("msgs/2.blk"), f.now, f.now))
			},
			"gone": withoutBlock(2),
		} {
			synctest.Test(t, func(t *testing.T) {
				f := newAccountFixture(t, "")
				w := newWatcher(f.open())
				if wasRead {
					f.watch(w)
				}
				damage(f)
				if _, n := f.watch(w); n.State != StateInUse || n.NotCausedByApp != wasRead {
					t.Errorf("%s, read before: %v: %+v", name, wasRead, n)
				}
			})
		}
	}
}

// The end of an emptied stream is marked only if the replica is known to have had that end.
func TestEndOfAnEmptiedAccountStream(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*fixture)
		isMarked bool
	}{
		"the ledger knows": {func(f *fixture) { f.check(); f.remove(f.stream("msgs/index.db")); f.dropAllBlocks(nil) }, true},
		"the index knows":  {func(f *fixture) { f.dropAllBlocks(make([]byte, 4096)) }, true},
		"a replay has numbered the blocks anew": {func(f *fixture) {
			f.remove(f.stream("msgs"))
			f.indexBlocks(12)
			f.age(f.stream("msgs/index.db"))
			f.block(2, 1, 30)
			f.check()
			f.dropAllBlocks(nil)
		}, true},
		"nothing knows":  {func(f *fixture) { f.remove(f.stream("msgs/index.db")); f.dropAllBlocks(nil) }, false},
		"it was copying": {func(f *fixture) { f.check(); f.snapshot(90, 40, 90); f.dropAllBlocks(nil) }, false},
	} {
		f := newAccountFixture(t, `,"retention":"interest"`)
		c.change(f)
		n := f.check()
		if _, highest := f.blocks(); n != (DamageNotice{}) || (highest >= 30) != c.isMarked {
			t.Errorf("%s: %+v, and the blocks end at %d", name, n, highest)
		}
		if exists(f.stream("msgs/index.db")) {
			t.Errorf("%s: the index stays, and the server would believe it", name)
		}
	}
}

// A replica that has lost its end isn't taken for an emptied one: it is set aside, and its end isn't marked.
func TestLostEndOfAnAccountStreamIsDamage(t *testing.T) {
	for name, lose := range map[string]func(*fixture){
		"no newer block":   func(f *fixture) { f.dropAllBlocks(nil); withoutBlock(4)(f) },
		"its block is cut": func(f *fixture) { f.write(f.stream("msgs/3.blk"), nil) },
	} {
		f := newAccountFixture(t, `,"retention":"interest"`)
		f.check()
		lose(f)
		n := f.check()
		if _, highest := f.blocks(); n.State != StateQuarantined || highest >= 30 || exists(f.stream("msgs/index.db")) {
			t.Errorf("%s: %+v, and the blocks end at %d", name, n, highest)
		}
	}
}

// The nodes can order ActionMarkEnd only for a replica that lacked its end before the server started.
func TestEndIsMarkedByOrder(t *testing.T) {
	for name, c := range map[string]struct {
		wasStopped bool
		index      uint64
		isMarked   bool
	}{
		"since the start":      {true, 30, true},
		"its log has grown":    {true, 29, false},
		"while the server ran": {false, 30, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newAccountFixture(t, `,"retention":"workqueue"`)
			f.remove(f.stream("msgs/index.db"))
			f.dropAllBlocks(nil)
			if c.wasStopped {
				f.check()
			}
			if r, _ := f.watch(newWatcher(f.open())); (r.Stalled[f.id()] == 30) != c.wasStopped {
				t.Errorf("%s: %+v", name, r)
			}
			f.orderWith(Order{Action: ActionMarkEnd, Index: c.index})
			for range 2 { // after the stop, and before the start
				if n := f.check(); n != (DamageNotice{}) {
					t.Errorf("%s: %+v", name, n)
				}
			}
			if _, highest := f.blocks(); (highest == 30) != c.isMarked {
				t.Errorf("%s: the blocks end at %d", name, highest)
			}
		})
	}
}

// What a power cut does to messages that are not synced yet is no damage, also if the check first sees it beside the server.
func TestUnsyncedEndOfAnAccountIsNoDamage(t *testing.T) {
	for name, f := range map[string]func(*testing.T, string) *fixture{"three replicas": newAccountFixture, "one": newSingleFixture} {
		synctest.Test(t, func(t *testing.T) {
			f := f(t, "")
			f.compress(1)
			f.block(4, 31, 40)
			f.edit(f.stream("msgs/4.blk"), func(b []byte) []byte { return append(b[:500], make([]byte, 3596)...) })
			if n := f.check(); n != (DamageNotice{}) {
				t.Errorf("%s: %+v", name, n)
			}
			if _, n := f.watch(newWatcher(f.open())); n != (DamageNotice{}) {
				t.Errorf("%s, while the server starts: %+v", name, n)
			}
		})
	}
}

// The only replica is never moved. Its notice ends with the stream, or permanently when the operator clears it.
func TestSingleReplicaIsOnlyReported(t *testing.T) {
	for name, c := range map[string]struct {
		damage func(*fixture)
		part   Part
	}{
		"flipped bit": {func(f *fixture) { f.edit(f.stream("msgs/2.blk"), flipBit) }, PartMessages},
		"block gone":  {withoutBlock(2), PartMessages},
		"emptied":     {func(f *fixture) { f.remove(f.stream("msgs")) }, PartEmptied},
		"begun again": {func(f *fixture) { f.remove(f.stream("msgs")); f.now = f.now.Add(time.Hour); f.block(1, 1, 50) }, PartEmptied},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newSingleFixture(t, "")
			f.check()
			c.damage(f)
			if n := f.check(); n.State != StateUnrepaired || n.Part != c.part || len(f.kept("*/*")) > 0 {
				t.Fatalf("%s: %+v", name, n)
			}
			f.must(f.open().Clear(t.Context(), f.id()))
			if _, n := f.watch(newWatcher(f.open())); n != (DamageNotice{}) || f.check() != (DamageNotice{}) {
				t.Errorf("%s, after the operator has accepted it: %+v", name, n)
			}
		})
	}
}

// A notice is about one stream. It sets aside neither a later stream of the same name, nor a replica that has become the only one.
func TestNoticeDoesNotOutliveItsStream(t *testing.T) {
	for name, c := range map[string]struct {
		settings string
		want     State
	}{
		"made again":  {`{"num_replicas":1,"Created":"2026-02-02T00:00:00Z"}`, ""},
		"scaled down": {`{"num_replicas":1,"Created":"2026-01-01T00:00:00Z"}`, StateUnrepaired},
	} {
		f := newAccountFixture(t, "")
		f.check()
		f.must(f.open().MarkForQuarantine(t.Context(), f.id()))
		f.remove(f.raft(""))
		f.write(f.stream("meta.inf"), []byte(c.settings))
		if n := f.check(); n.State != c.want || !exists(f.stream("msgs/1.blk")) {
			t.Errorf("%s: %+v", name, n)
		}
	}
}

// Two accounts may have a stream of the same name, which may be as long as the name of a file.
func TestAccountStreamsAreKnownByAccountAndName(t *testing.T) {
	f := newAccountFixture(t, "")
	long := strings.Repeat("x", 255)
	root := filepath.Join(f.dir, "jetstream")
	for _, dir := range []string{filepath.Join(root, "APP_ci", "streams", testStream), filepath.Join(root, "APP_ci", "streams", long)} {
		f.write(filepath.Join(dir, "meta.inf"), []byte(`{"num_replicas":1,"Created":"2026-01-01T00:00:00Z"}`))
	}
	f.write(filepath.Join(root, "APP_ci", "streams", long, "msgs", "1.blk"), []byte(compressedMagic+"no stream of S2"))
	f.edit(f.stream("msgs/2.blk"), flipBit)
	changed, err := f.open().Check(t.Context(), time.Minute)
	f.must(err)
	var ids []string
	for _, n := range changed {
		ids = append(ids, n.Stream)
	}
	if slices.Sort(ids); !slices.Equal(ids, []string{"ci/" + long, "shop/" + testStream}) {
		t.Errorf("notices: %v", ids)
	}
}

// Without a budget the check still reads the end of a stream. It leaves the rest to Watch, which finds the damage there.
func TestCheckOfAnAccountIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAccountFixture(t, "")
		f.edit(f.stream("msgs/1.blk"), flipBit)
		s := f.open()
		f.must(s.findReplicas())
		c := &replicaCheck{Store: s, replica: s.replicaOf(f.id()), shouldReread: rereadAll}
		f.must(c.runForAccount(&accountsCheck{changedBudget: 1}))
		if blocks := c.replica.Blocks; c.notice != (DamageNotice{}) || len(blocks) != 2 || blocks[0].Index != 2 {
			t.Fatalf("%+v, after reading %+v", c.notice, blocks)
		}
		if _, n := f.watch(newWatcher(f.open())); n.State != StateInUse {
			t.Errorf("%+v", n)
		}
	})
}

func TestSnapshotOfAStreamWithSources(t *testing.T) {
	const head, source = "\x2a\x02\x08\x50\x03\x0c\x00", "\x01\x06ORDERS\x09\x02id"
	data := append(make([]byte, 20), head+source+"\x02\x21\x05\x02"...)
	s, err := parseSnapshot(testGroup, withChecksum(testGroup, data), true)
	if err != nil || s.firstSeq != 3 || s.lastSeq != 12 || !slices.Equal(s.deleted, []SeqRange{{5, 6}}) {
		t.Errorf("%+v, %v", s, err)
	}
}
