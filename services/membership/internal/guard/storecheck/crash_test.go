package storecheck

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// dropAllBlocks leaves what a power cut does after the server has removed the last message: a new block without the
// record that marks the end.
func (f *fixture) dropAllBlocks(newest []byte) {
	for _, name := range []string{"1", "2", "3"} {
		f.remove(f.stream("msgs/" + name + ".blk"))
	}
	f.write(f.stream("msgs/4.blk"), newest)
}

// A server whose blocks end before its snapshot cannot be elected, and all three are in that state at once.
func TestCheckMarksTheEndOfAnEmptiedStream(t *testing.T) {
	var replacements [][]byte
	for seq := range uint64(30) {
		replacements = append(replacements, messageOperation(subjectOf(seq+1), 1<<62))
	}
	for name, c := range map[string]struct {
		config     string
		age        time.Duration
		operations [][]byte
	}{
		"expired":    {`,"max_age":300000000000`, 5 * time.Minute, nil},
		"purged":     {"", 0, [][]byte{[]byte("\x05{}")}},
		"replaced":   {`,"max_msgs_per_subject":1`, 0, replacements},
		"pushed out": {`,"max_msgs":3`, 0, replacements},
	} {
		for tail, newest := range map[string][]byte{
			"no bytes": nil, "zeros": make([]byte, 4096),
			"an older tombstone and zeros": append(encodeTombstone(blockKey(testStream, 4), 3, 1), make([]byte, 4066)...),
		} {
			t.Run(name+", "+tail, func(t *testing.T) {
				f := newFixture(t, c.config)
				f.index(30)
				f.check()
				f.now = f.now.Add(c.age)
				f.log(c.operations...)
				f.dropAllBlocks(newest)
				f.must(os.Chtimes(f.stream("msgs/4.blk"), time.Now(), time.Now().Add(time.Second)))
				for range 2 { // after the stop, and before the start
					if n := f.check(); n != (DamageNotice{}) {
						t.Fatalf("%+v", n)
					}
				}
				if _, highest := f.blocks(); highest != 25 || exists(f.stream("msgs/index.db")) {
					t.Errorf("the blocks end at %d, want 25 and no index", highest)
				}
			})
		}
	}
}

// Marking an end that nothing explains would turn lost messages into deleted ones.
func TestCheckMarksNoEndThatNothingExplains(t *testing.T) {
	for name, c := range map[string]struct {
		config string
		change func(*fixture)
		want   State
	}{
		"no limit":              {"", func(f *fixture) { f.dropAllBlocks(nil) }, StateQuarantined},
		"not yet expired":       {`,"max_age":3600000000000`, func(f *fixture) { f.dropAllBlocks(nil) }, StateQuarantined},
		"only some had a TTL":   {`,"allow_msg_ttl":true`, func(f *fixture) { f.dropAllBlocks(nil) }, StateQuarantined},
		"a catch-up with a TTL": {`,"allow_msg_ttl":true`, func(f *fixture) { f.snapshot(90, 1, 90); f.write(f.stream("msgs/4.blk"), nil) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, c.config)
			f.check()
			c.change(f)
			if n := f.check(); n.State != c.want || exists(f.stream("msgs/5.blk")) {
				t.Errorf("%+v, want %q and no mark", n, c.want)
			}
		})
	}
}

// A server that replays its log cuts the block after the newest message that is still alive.
func TestWatchAllowsTheCutOfAReplay(t *testing.T) {
	for name, deleted := range map[string][]string{"deleted": {"25"}, "not deleted": nil} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, "")
			f.block(3, 21, 25)
			f.check()
			var deletions [][]byte
			for _, seq := range deleted {
				deletions = append(deletions, []byte("\x06"+`{"seq":`+seq+`}`))
			}
			f.log(deletions...)
			f.edit(f.stream("msgs/3.blk"), keepRecords(4, 5))
			f.write(f.stream("msgs/4.blk"), encodeTombstone(blockKey(testStream, 4), 25, 1))
			if r := newWatcher(f.open()).checkAll(t.Context()); (len(r.Notices) == 0) != (deleted != nil) {
				t.Errorf("%s: %+v", name, r)
			}
		})
	}
}

func TestCheckDropsAnIndexBesideABlockThatEndsInZeros(t *testing.T) {
	f := newFixture(t, "")
	f.index(0)
	if f.check(); !exists(f.stream("msgs/index.db")) {
		t.Fatal("the index of intact blocks is gone")
	}
	f.edit(f.stream("msgs/3.blk"), func(b []byte) []byte { return append(b, make([]byte, 3000)...) })
	if n := f.check(); n != (DamageNotice{}) || exists(f.stream("msgs/index.db")) {
		t.Errorf("%+v; the index stays: %v", n, exists(f.stream("msgs/index.db")))
	}
}

func TestCompressedBlockIsUnchecked(t *testing.T) {
	f := newFixture(t, `,"compression":"none"`)
	f.check()
	f.write(f.stream("msgs/1.blk"), append([]byte("cmp\x01"), make([]byte, 100)...))
	if r := newWatcher(f.open()).checkAll(t.Context()); len(r.Notices) > 0 || !strings.Contains(r.Problem, "compressed") {
		t.Errorf("%+v", r)
	}
	if changed, err := f.open().Check(t.Context(), time.Minute); err == nil || len(changed) > 0 {
		t.Errorf("%+v, %v", changed, err)
	}
}

// A newer server may have other formats. What was found before the check learned of it does not count either.
func TestFilesOfAnUnknownServerAreUnchecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		w, orders := newWatcher(f.open()), OrdersPath(f.open().reportPath)
		f.write(f.raft("tav.idx"), []byte("another layout"))
		if r := w.checkAll(t.Context()); len(r.Notices) != 1 {
			t.Fatalf("%+v", r)
		}
		f.must(WriteOrders(orders, Orders{ServerVersion: "2.16.0"}))
		if r := w.checkAll(t.Context()); len(r.Notices) > 0 || !strings.Contains(r.Problem, "not those of 2.16.0") {
			t.Errorf("%+v", r)
		}
		f.remove(orders) // a reboot
		if n := f.check(); n != (DamageNotice{}) || string(f.read(f.raft("tav.idx"))) != "another layout" {
			t.Errorf("before the start: %+v", n)
		}
		f.must(WriteOrders(orders, Orders{ServerVersion: "2.15.9"}))
		if r := w.checkAll(t.Context()); len(r.Notices) != 1 || r.Problem != "" {
			t.Errorf("with a known server: %+v", r)
		}
	})
}
