package storecheck

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// newInterestFixture returns a new store with an interest stream, and the order that replaces its replica.
func newInterestFixture(t *testing.T) (*fixture, *EmptyStartOrder) {
	f := newAccountFixture(t, `,"retention":"interest"`)
	f.write(f.stream("meta.sum"), []byte(settingsChecksum(testStream, f.read(f.stream("meta.inf")))))
	f.write(f.stream("obs/all/meta.inf"), []byte("{}"))
	f.write(f.stream("obs/all/meta.sum"), []byte(settingsChecksum(testStream+"/all", []byte("{}"))))
	f.check()
	return f, &EmptyStartOrder{At: f.now, Given: f.now, Replace: map[string]string{f.id(): testGroup}}
}

func (f *fixture) orderEmptyStart(order *EmptyStartOrder) {
	f.must(WriteOrders(OrdersPath(f.open().report), Orders{EmptyStart: order}))
}

func (f *fixture) skipped(name string) string {
	return filepath.Join(f.open().skippedDir(f.open().readEmptyStart()), "1", idPath(f.id()), name)
}

// A store that an earlier release has checked is no empty start, or an upgrade would restart every node twice.
func TestOnlyANewStoreIsAnEmptyStart(t *testing.T) {
	f, _ := newInterestFixture(t)
	began := f.now
	f.watch(newWatcher(f.open()))
	if e := f.open().readEmptyStart(); !e.IsPending() || !e.At.Equal(began) {
		t.Errorf("a new store: %+v", e)
	}
	f.remove(emptyStartPath(f.open().root))
	f.check()
	if e := f.open().readEmptyStart(); e != nil {
		t.Errorf("an upgraded store: %+v", e)
	}
}

// The order sets messages and log aside once, also after an interruption. Only the order that says so deletes them.
func TestNewReplicaIsSetAside(t *testing.T) {
	for _, isInterrupted := range []bool{false, true} {
		f, order := newInterestFixture(t)
		if isInterrupted {
			f.must(f.open().saveEmptyStart(&EmptyStart{At: f.now, Replacements: 1, Replacing: order.Replace}))
			f.must(os.MkdirAll(f.skipped(""), 0o700))
			f.must(os.Rename(f.stream("msgs"), f.skipped("msgs")))
		} else {
			f.orderEmptyStart(order)
		}
		if n := f.check(); n.State != "" || !slices.Contains(f.open().readEmptyStart().Prepared, f.id()) {
			t.Errorf("notice %+v, start %+v", n, f.open().readEmptyStart())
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
		dropsFiles := !isInterrupted
		f.orderEmptyStart(&EmptyStartOrder{At: order.At, Replacements: 1, Finish: true, DropsFiles: dropsFiles})
		f.watch(newWatcher(f.open()))
		if f.open().readEmptyStart().IsPending() || exists(f.skipped("msgs")) == dropsFiles {
			t.Errorf("after the end: %+v, files: %v", f.open().readEmptyStart(), exists(f.skipped("msgs")))
		}
	}
}

// An order moves nothing once the facts behind it may have changed.
func TestOutdatedOrderLeavesNewReplica(t *testing.T) {
	for name, change := range map[string]func(*fixture, *EmptyStartOrder){
		"a long outage": func(f *fixture, _ *EmptyStartOrder) { f.now = f.now.Add(3 * time.Minute) },
		"another disk":  func(_ *fixture, o *EmptyStartOrder) { o.At = o.At.Add(-time.Second) },
		"a new stream":  func(f *fixture, o *EmptyStartOrder) { o.Replace[f.id()] = "S-R3F-earlier" },
		"one replica": func(f *fixture, _ *EmptyStartOrder) {
			f.write(f.stream("meta.inf"), []byte(`{"num_replicas":1,"retention":"interest"}`))
		},
		"the chosen copy": func(f *fixture, _ *EmptyStartOrder) {
			f.must(f.open().saveNotice(DamageNotice{Stream: f.id(), State: StateRestored, Chosen: true}))
		},
	} {
		f, order := newInterestFixture(t)
		change(f, order)
		f.orderEmptyStart(order)
		if f.check(); !exists(f.stream("msgs/1.blk")) || len(f.open().readEmptyStart().Prepared) > 0 {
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
		e := f.open().readEmptyStart()
		kept := []bool{exists(f.stream("meta.inf")), exists(f.stream("obs/all/meta.inf")), slices.Contains(e.Prepared, f.id())}
		if slices.Contains(kept, !c.isKept) || exists(f.stream("msgs")) || !e.IsPending() {
			t.Errorf("%s: kept %v, %+v", name, kept, e)
		}
	}
}
