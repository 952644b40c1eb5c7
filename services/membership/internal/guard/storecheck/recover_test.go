package storecheck

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// startEmpty makes the files with which a server replaces a stream that was set aside.
func (f *fixture) startEmpty() {
	f.write(f.stream("meta.inf"), []byte(`{"num_replicas":3,"retention":"limits"}`))
}

func (f *fixture) mark() { f.must(f.open().MarkForQuarantine(f.t.Context(), testStream)) }

// A log is discarded only by an order, because all nodes may have been marked, or may have the same wrong verdict.
func TestLogIsDiscardedOnlyByOrder(t *testing.T) {
	f := newFixture(t, "")
	f.mark()
	if n := f.check(); !n.AwaitsReplacement() || n.Held || exists(f.stream("")) || !exists(f.raft("msgs/1.blk")) {
		t.Errorf("without an order: %+v", n)
	}

	f = newFixture(t, "")
	f.edit(f.raft("msgs/1.blk"), flipBit)
	if n := f.check(); !f.isHeld() || n.Copy.Position != (Position{Term: 7, Index: 27}) {
		t.Fatalf("a damaged log: %+v", n)
	}
	f.order(ActionReplace)
	if n := f.check(); f.isHeld() || n.Held || n.AwaitsReplacement() || len(f.kept("first/raft-msgs/1.blk")) != 1 {
		t.Errorf("after the order: %+v", n)
	}
}

func TestOrderLapsesWithANewFinding(t *testing.T) {
	f := newFixture(t, "")
	f.mark()
	f.order(ActionReplace)
	f.check()
	f.must(os.RemoveAll(f.raft("snapshots")))
	f.startEmpty()
	f.block(1, 1, 25)
	f.snapshot(25, 1, 25)
	f.log()
	f.check()
	f.now = f.now.Add(time.Hour)
	f.edit(f.stream("msgs/1.blk"), flipBit)
	if n := f.check(); !n.AwaitsReplacement() || !exists(f.raft("msgs/1.blk")) {
		t.Errorf("the old order has discarded the log: %+v", n)
	}
}

// Three empty meta groups would agree that there are no streams, and delete them all.
func TestMetaGroupWaitsForAnOrder(t *testing.T) {
	f := newFixture(t, "")
	log := filepath.Join(f.open().raftRoot(), MetaGroup, "msgs", "1.blk")
	f.write(log, flipBit(encodeLog(MetaGroup, 1, [][]byte{{0}, {0}, {0}, {0}, {0}})))
	changed, err := f.open().Check(t.Context(), 0)
	if err != nil || len(changed) != 1 || changed[0].State != StateInUse || !exists(log) {
		t.Fatalf("%+v, %v", changed, err)
	}
	f.must(WriteOrders(OrdersPath(f.open().reportPath), Orders{Streams: map[string]Order{MetaGroup: {FoundAt: changed[0].FoundAt, Action: ActionReplace}}}))
	if f.check(); exists(log) {
		t.Error("the order is not carried out")
	}
}

// The chosen replica loses only the damaged message, and nothing is destroyed.
func TestPutBackSalvagesAndKeepsTheOriginal(t *testing.T) {
	f := newFixture(t, "")
	f.check()
	f.edit(f.stream("msgs/1.blk"), func(b []byte) []byte { b[142*3+60] ^= 1; return b })
	damaged := f.read(f.stream("msgs/1.blk"))
	if n := f.check(); n.LostBytes != 142 {
		t.Errorf("%d bytes are lost, want one record of 142", n.LostBytes)
	}
	f.startEmpty()
	f.order(ActionRestore)
	for range 2 {
		if n := f.check(); !n.ChosenAsSource || n.UsesDamagedFiles() || n.AwaitsReplacement() {
			t.Fatalf("%+v", n)
		}
	}
	if messages, _ := f.blocks(); len(messages) != 29 || slices.Contains(messages, 4) {
		t.Errorf("the replica has %v", messages)
	}
	if kept := f.kept("originals/*/1.blk"); len(kept) != 1 || !bytes.Equal(f.read(kept[0]), damaged) {
		t.Errorf("the original is not kept: %v", kept)
	}
	f.edit(f.stream("msgs/2.blk"), flipBit)
	if n := f.check(); n.ChosenAsSource || !n.AwaitsReplacement() {
		t.Errorf("later damage: %+v", n)
	}
}

// Until there is a leader, the server has dropped the messages after its snapshot, and has not stored them again.
func TestChosenReplicaMayBeReplayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		f.mark()
		f.check()
		f.order(ActionRestore)
		f.check()
		w := newWatcher(f.open())
		w.checkAll(t.Context())
		f.edit(f.stream("msgs/3.blk"), keepRecords(5, 10))
		if n := w.checkAll(t.Context()).Notices[0]; !n.ChosenAsSource {
			t.Errorf("%+v", n)
		}
	})
}

// The leader's snapshot can arrive before a starting server has replayed its log. The server then copies the dropped messages
// from the leader instead.
func TestLeadersSnapshotMayInterruptAReplay(t *testing.T) {
	for name, c := range map[string]struct {
		change    func(*fixture)
		isDamaged bool
	}{
		"the dropped messages are missing": {func(*fixture) {}, false},
		"a synced message is missing too":  {func(f *fixture) { f.block(3, 21, 24) }, true},
		"the copy has left them out":       {func(f *fixture) { f.block(4, 31, 40) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, "")
				f.check()
				w := newWatcher(f.open())
				w.checkAll(t.Context())
				f.edit(f.stream("msgs/3.blk"), keepRecords(5, 10))
				f.snapshot(90, 1, 90)
				f.remove(f.raft("msgs"))
				c.change(f)
				if notices := w.checkAll(t.Context()).Notices; (len(notices) > 0) != c.isDamaged {
					t.Errorf("notices: %+v", notices)
				}
			})
		})
	}
}

// A server that stopped cleanly leaves an index with its last message, and doesn't update that file when it drops messages for
// the replay. The index is then no sign of a loss, unless the server stops again and would trust it.
func TestIndexFromBeforeAnInterruptedReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		f.index(30)
		f.check()
		w := newWatcher(f.open())
		w.checkAll(t.Context())

		f.edit(f.stream("msgs/3.blk"), keepRecords(5, 10))
		f.snapshot(90, 1, 90)
		f.remove(f.raft("msgs"))
		if notices := w.checkAll(t.Context()).Notices; len(notices) > 0 {
			t.Errorf("while the server runs: %+v", notices)
		}
		if notice := f.check(); notice.Stream == "" {
			t.Error("no damage is reported before the next start")
		}
	})
}

func TestPutBackOfAHeldReplicaSurvivesAnInterruption(t *testing.T) {
	f := newFixture(t, "")
	f.check()
	f.edit(f.raft("msgs/1.blk"), keepRecords(2, 5))
	n := f.check()
	n.PendingAction = ActionRestore // and the power has failed after the first move
	f.must(f.open().saveNotice(n))
	f.must(os.Rename(f.kept("first/raft-msgs")[0], f.raft("msgs")))
	n = f.check()
	if messages, _ := f.blocks(); !n.ChosenAsSource || f.isHeld() || len(messages) != 30 || !exists(f.raft("snapshots/snap.7.25")) {
		t.Errorf("%+v, with %v", n, messages)
	}
	if len(f.kept("originals/*/3.blk")) != 1 {
		t.Error("the messages that the short log cannot replay are not kept")
	}
}

// A notice stays for as long as the operator likes. Its files must not come back after a later power cut.
func TestReplacedFilesAreNeverPutBack(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"it is complete":          func(f *fixture) { f.block(1, 1, 31) },
		"it has a newer snapshot": func(f *fixture) { f.snapshot(90, 1, 90) },
	} {
		f := newFixture(t, "")
		f.mark()
		f.check()
		f.startEmpty()
		w := newWatcher(f.open())
		if r := w.checkAll(t.Context()); !r.Notices[0].AwaitsReplacement() {
			t.Fatalf("while it is empty: %+v", r)
		}
		change(f)
		w.checkAll(t.Context())
		f.order(ActionRestore)
		if n := f.check(); n.AwaitsReplacement() || n.ChosenAsSource || exists(f.stream("msgs/3.blk")) {
			t.Errorf("%s: %+v", name, n)
		}
	}
}

func TestSecondFindingKeepsTheOnlyCopy(t *testing.T) {
	f := newFixture(t, "")
	f.mark()
	f.check()
	for range 3 {
		f.startEmpty()
		f.block(1, 1, 3)
		f.mark()
		f.check()
	}
	f.order(ActionRestore)
	f.check()
	if messages, _ := f.blocks(); len(messages) != 30 {
		t.Errorf("the replica has %v", messages)
	}
}

// A notice from an earlier release, which has set an emptied stream aside without describing those files, can still be recovered.
func TestNoticeOfAnEarlierReleaseCanBeRecovered(t *testing.T) {
	f := newFixture(t, `,"max_age":1`)
	f.dropAllBlocks(nil)
	s := f.open()
	f.must(s.saveNotice(DamageNotice{Stream: testStream, Part: PartMessages, Since: f.now, State: StateQuarantined}))
	f.must(s.mkdir(s.quarantineDir(testStream, firstDamageDir)))
	f.must(os.Rename(f.stream(""), filepath.Join(s.quarantineDir(testStream, firstDamageDir), "stream")))
	f.startEmpty()
	if n := f.check(); !n.AwaitsReplacement() {
		t.Fatalf("%+v", n)
	}
	f.order(ActionRestore)
	n := f.check()
	if _, highest := f.blocks(); !n.ChosenAsSource || highest != 25 {
		t.Errorf("%+v, ending at %d", n, highest)
	}
}

func TestStalledReplicaIsChosenOnlyAtTheOrderedPosition(t *testing.T) {
	for index, want := range map[uint64]uint64{30: 25, 29: 0} {
		f := newFixture(t, "")
		f.dropAllBlocks(nil)
		f.orderWith(Order{Action: ActionRestore, Index: index})
		n := f.check()
		if _, highest := f.blocks(); highest != want || n.ChosenAsSource != (want > 0) {
			t.Errorf("ordered at entry %d: %+v, ending at %d", index, n, highest)
		}
	}
}

func TestPreserveOutlastsTheDeletionOfBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, "")
		w := newWatcher(f.open())
		w.checkAll(t.Context())
		f.order(ActionPreserve)
		if r := w.checkAll(t.Context()); len(r.Notices) != 1 || !r.Notices[0].Preserved || r.Notices[0].UsesDamagedFiles() {
			t.Fatalf("%+v", r)
		}
		f.remove(f.stream("msgs"))
		if kept := f.kept("originals/*/*.blk"); len(kept) != 3 {
			t.Errorf("kept: %v", kept)
		}
	})
}

// An operator deletes a stream that could not be recovered, and restores it from a backup.
func TestNoticeDoesNotApplyToANewStreamOfItsName(t *testing.T) {
	f := newFixture(t, "")
	f.edit(f.raft("msgs/1.blk"), flipBit)
	f.check()
	f.remove(f.raft(""))
	f.write(f.raft("../S-R3F-new/meta.inf"), []byte(`{"metadata":{"type":"stream","account":"BUS","stream":"ROOM_ops"}}`))
	f.startEmpty()
	f.block(1, 1, 3)
	f.order(ActionRestore)
	n := f.check()
	if messages, _ := f.blocks(); n.Held || n.AwaitsReplacement() || len(messages) != 3 || len(f.kept("first/stream/msgs/*.blk")) != 3 {
		t.Errorf("%+v, with %v", n, messages)
	}
}
