package storecheck

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// newInterestFixture returns a new store with an interest stream, and the order that replaces its replica.
func newInterestFixture(t *testing.T) (*fixture, *ResyncOrder) {
	f := newAccountFixture(t, `,"retention":"interest"`)
	f.write(f.stream("meta.sum"), []byte(settingsChecksum(testStream, f.read(f.stream("meta.inf")))))
	f.write(f.stream("obs/all/meta.inf"), []byte("{}"))
	f.write(f.stream("obs/all/meta.sum"), []byte(settingsChecksum(testStream+"/all", []byte("{}"))))
	f.check()
	return f, &ResyncOrder{At: f.now, IssuedAt: f.now, Replace: map[string]string{f.id(): testGroup}}
}

func (f *fixture) orderRepair(order *ResyncOrder) {
	f.must(WriteOrders(OrdersPath(f.open().reportPath), Orders{Resync: order}))
}

func (f *fixture) skipped(name string) string {
	return filepath.Join(f.open().resyncDir(f.open().readResyncState()), "1", idPath(f.id()), name)
}

// A store that an earlier release has checked is no empty start, or an upgrade would restart every node twice.
func TestOnlyANewStoreIsAnEmptyStart(t *testing.T) {
	f, _ := newInterestFixture(t)
	began := f.now
	f.watch(newWatcher(f.open()))
	if e := f.open().readResyncState(); !e.IsEmptyStart() || !e.At.Equal(began) {
		t.Errorf("a new store: %+v", e)
	}
	f.remove(resyncStatePath(f.open().root))
	f.check()
	if e := f.open().readResyncState(); e != nil {
		t.Errorf("an upgraded store: %+v", e)
	}
}

// A starting nats-server removes every empty directory in its store, and so can remove ours just before it gets its first file.
func TestEmptyStartIsRecordedWhileTheServerStarts(t *testing.T) {
	for range 20 {
		f := newFixture(t, "")
		s := f.open()
		var isSaved atomic.Bool
		var server sync.WaitGroup
		server.Go(func() {
			for os.Remove(s.stateDir) != nil && !isSaved.Load() {
				runtime.Gosched()
			}
		})
		err := s.recordEmptyStart()
		isSaved.Store(true)
		server.Wait()
		if err != nil || !exists(resyncStatePath(s.root)) {
			t.Fatalf("the empty start was not recorded: %v", err)
		}
	}
}

// The order sets messages and log aside once, also after an interruption. Only the order that says so deletes them.
func TestNewReplicaIsSetAside(t *testing.T) {
	for _, isInterrupted := range []bool{false, true} {
		f, order := newInterestFixture(t)
		if isInterrupted {
			f.must(f.open().saveResyncState(&ResyncState{At: f.now, Replacements: 1, Replacing: order.Replace}))
			f.must(os.MkdirAll(f.skipped(""), 0o700))
			f.must(os.Rename(f.stream("msgs"), f.skipped("msgs")))
		} else {
			f.orderRepair(order)
		}
		if n := f.check(); n.State != "" || !slices.Contains(f.open().readResyncState().SafeCopies, f.id()) {
			t.Errorf("notice %+v, start %+v", n, f.open().readResyncState())
		}
		for path, want := range map[string]bool{
			f.stream("msgs"): false, f.raft("snapshots"): false, f.raft("msgs"): false, f.skipped("msgs/1.blk"): true,
			f.stream("meta.inf"): true, f.stream("obs/all/meta.inf"): true, f.raft("tav.idx"): true,
		} {
			if exists(path) != want {
				t.Errorf("%s exists: %v", path, !want)
			}
		}
		f.block(1, 1, 10)
		if f.check(); !exists(f.stream("msgs/1.blk")) {
			t.Error("the order was carried out twice")
		}
		dropsFiles, kept := !isInterrupted, f.skipped("msgs")
		f.orderRepair(&ResyncOrder{At: order.At, Replacements: 1, Finish: true, DeleteOldFiles: dropsFiles})
		f.watch(newWatcher(f.open()))
		if f.open().readResyncState().IsEmptyStart() || exists(kept) == dropsFiles {
			t.Errorf("after the end: %+v, files: %v", f.open().readResyncState(), exists(kept))
		}
	}
}

// An order moves nothing once the facts behind it may have changed.
func TestOutdatedOrderLeavesNewReplica(t *testing.T) {
	for name, change := range map[string]func(*fixture, *ResyncOrder){
		"a long outage": func(f *fixture, _ *ResyncOrder) { f.now = f.now.Add(3 * time.Minute) },
		"another disk":  func(_ *fixture, o *ResyncOrder) { o.At = o.At.Add(-time.Second) },
		"a new stream":  func(f *fixture, o *ResyncOrder) { o.Replace[f.id()] = "S-R3F-earlier" },
		"one replica": func(f *fixture, _ *ResyncOrder) {
			f.write(f.stream("meta.inf"), []byte(`{"num_replicas":1,"retention":"interest"}`))
		},
		"the chosen copy": func(f *fixture, _ *ResyncOrder) {
			f.must(f.open().saveNotice(DamageNotice{Stream: f.id(), State: StateRestored, ChosenAsSource: true}))
		},
	} {
		f, order := newInterestFixture(t)
		change(f, order)
		f.orderRepair(order)
		if f.check(); !exists(f.stream("msgs/1.blk")) || len(f.open().readResyncState().SafeCopies) > 0 {
			t.Errorf("%s: the replica was replaced", name)
		}
	}
}

// A refill keeps the settings of an interest stream with those of all its consumers, or nothing.
func TestRefillKeepsInterestSettings(t *testing.T) {
	refill := func(f *fixture) {
		f.must(os.Rename(f.open().root, filepath.Join(f.dir, "damaged")))
		f.check()
		f.must(os.RemoveAll(filepath.Join(f.dir, "damaged")))
	}
	for name, c := range map[string]struct {
		before func(*fixture)
		isKept bool
	}{
		"intact":             {func(*fixture) {}, true},
		"a damaged consumer": {func(f *fixture) { f.edit(f.stream("obs/all/meta.inf"), flipBit) }, false},
		"a damaged stream":   {func(f *fixture) { f.edit(f.stream("meta.sum"), flipBit) }, false},
		"again at once":      {refill, false},
		"again later":        {func(f *fixture) { refill(f); f.now = f.now.Add(time.Hour) }, true},
	} {
		f, _ := newInterestFixture(t)
		c.before(f)
		refill(f)
		e := f.open().readResyncState()
		kept := []bool{exists(f.stream("meta.inf")), exists(f.stream("obs/all/meta.inf")), slices.Contains(e.SafeCopies, f.id())}
		if slices.Contains(kept, !c.isKept) || exists(f.stream("msgs")) || !e.IsEmptyStart() {
			t.Errorf("%s: kept %v, %+v", name, kept, e)
		}
	}
}

// A short replica of a room is replaced like that of an account, also in a store that an earlier release has begun. The store counts
// the replacements of a day, and deletes the files when the nodes say so.
func TestShortReplicaIsSetAside(t *testing.T) {
	f := newFixture(t, `,"max_bytes":1000000`)
	f.check()
	f.remove(resyncStatePath(f.open().root))
	for i, after := range []time.Duration{0, time.Hour, 23*time.Hour + time.Minute} {
		f.now = f.now.Add(after)
		f.orderRepair(&ResyncOrder{Replacements: i, IssuedAt: f.now, Replace: map[string]string{f.id(): testGroup}})
		f.check()
		d := f.open().readResyncState()
		kept := f.open().resyncDir(d)
		if exists(f.stream("msgs")) || !exists(f.stream("meta.inf")) || !d.IsResyncing() || d.IsEmptyStart() || !exists(kept) {
			t.Fatalf("replacement %d: %+v", i+1, d)
		}
		if got, want := len(d.ReplacementsInLastDay(f.now)), min(i+1, 2); got != want {
			t.Errorf("replacement %d: %d in the last day, want %d", i+1, got, want)
		}
		f.block(1, 1, 10)
		f.orderRepair(&ResyncOrder{Replacements: i + 1, Finish: true, DeleteOldFiles: true})
		f.watch(newWatcher(f.open()))
		if d = f.open().readResyncState(); d.IsResyncing() || len(d.SafeCopies) > 0 || exists(kept) {
			t.Fatalf("after replacement %d: %+v", i+1, d)
		}
	}
}

// The store remembers the consumers that may have skipped messages until an operator clears them. An old order brings none back.
func TestSkipsStayUntilTheyAreCleared(t *testing.T) {
	f, _ := newInterestFixture(t)
	skip := Skip{Stream: f.id(), Consumer: "all", First: 3, Last: 8, FoundAt: f.now.UTC()}
	want := func(when string, order *ResyncOrder, count int) {
		t.Helper()
		f.orderRepair(order)
		f.watch(newWatcher(f.open()))
		if skips := f.open().readResyncState().Skips; len(skips) != count {
			t.Errorf("%s: %+v", when, skips)
		}
	}
	want("ordered", &ResyncOrder{Skips: []Skip{skip}}, 1)
	want("after a restart of the node", &ResyncOrder{}, 1)
	f.must(f.open().Clear(t.Context(), SuspectStreams))
	want("cleared", &ResyncOrder{Skips: []Skip{skip}}, 0)
	skip.FoundAt = f.now.Add(time.Second)
	want("found again", &ResyncOrder{Skips: []Skip{skip}}, 1)
}
