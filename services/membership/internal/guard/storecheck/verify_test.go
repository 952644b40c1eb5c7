package storecheck

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// flipSilently corrupts a block without changing its size or time, which only reading it again reveals.
func (f *fixture) flipSilently(path string) {
	info, err := os.Stat(path)
	f.must(err)
	f.must(os.WriteFile(path, flipBit(f.read(path)), 0o600))
	f.must(os.Chtimes(path, info.ModTime(), info.ModTime()))
}

func forEachKindOfSource(t *testing.T, test func(t *testing.T, f *fixture, isCorrupt bool)) {
	for _, newSource := range []func(*testing.T, string) *fixture{newFixture, newAccountFixture} {
		for _, isCorrupt := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				f := newSource(t, "")
				f.watch(newWatcher(f.open()))
				if isCorrupt {
					f.flipSilently(f.stream("msgs/2.blk"))
				}
				f.now = f.now.Add(time.Second)
				test(t, f, isCorrupt)
			})
		}
	}
}

// A verification finds corruption in a block that isn't due to be read again, and leaves a notice for the repair.
func TestVerifyFindsSilentCorruption(t *testing.T) {
	forEachKindOfSource(t, func(t *testing.T, f *fixture, isCorrupt bool) {
		v, err := f.open().Verify(t.Context(), "" /* all streams */, time.Time{})
		f.must(err)
		notices, err := f.open().notices()
		f.must(err)

		if !v.IsDone || slices.Contains(v.Damaged, f.id()) != isCorrupt || notices[f.id()].UsesDamagedFiles() != isCorrupt {
			t.Errorf("%s is corrupt: %t, but the verification says %+v, and the notices %+v", f.id(), isCorrupt, v, notices)
		}
	})
}

// A verification that runs out of its budget continues where it stopped, also in another process.
func TestVerifyContinuesInSteps(t *testing.T) {
	forEachKindOfSource(t, func(t *testing.T, f *fixture, isCorrupt bool) {
		for steps := 1; steps < 10; steps++ {
			w := newWatcher(f.open())
			f.must(w.findReplicas())
			notices := map[string]DamageNotice{}
			isDone, err := w.verifyReplica(t.Context(), w.replicaOf(f.id()), f.now, &readBudget{remaining: 1}, notices)
			f.must(err)

			isFound := notices[f.id()].UsesDamagedFiles()
			if !isDone && !isFound {
				continue
			}
			if isFound != isCorrupt || (isDone && steps < 3) {
				t.Errorf("%s is corrupt: %t, but after %d steps the notices are %+v", f.id(), isCorrupt, steps, notices)
			}
			return
		}
		t.Errorf("the verification of %s doesn't end", f.id())
	})
}

// The background check vouches only for an intact replica, and only while it is asked to.
func TestWatchVerifiesOrderedStreams(t *testing.T) {
	forEachKindOfSource(t, func(t *testing.T, f *fixture, isCorrupt bool) {
		w := newWatcher(f.open())
		f.must(WriteOrders(OrdersPath(w.reportPath), Orders{Verify: []string{f.id()}}))
		if report := w.checkAll(t.Context()); slices.Contains(report.Verified, f.id()) == isCorrupt {
			t.Errorf("%s is corrupt: %t, but the report is %+v", f.id(), isCorrupt, report)
		}

		f.must(WriteOrders(OrdersPath(w.reportPath), Orders{}))
		if report := w.checkAll(t.Context()); len(report.Verified)+len(w.verifications) > 0 {
			t.Errorf("without an order, the report is %+v", report)
		}
	})
}
