package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

const (
	// maxLoadPercent is the load, in percent, above which no further test starts.
	maxLoadPercent = 75
	// loadSettleTime is how long a new test takes to show in the measured CPU load.
	loadSettleTime = 4 * time.Second
	// maxEarlyClusters is how many clusters may start before their test is scheduled. A new cluster needs
	// little CPU, and cannot confirm a change during its first 12 s.
	maxEarlyClusters = 2
	// slotPollInterval is the pause between attempts to acquire a slot. It is long because a hundred tests may
	// be polling at once, which costs CPU.
	slotPollInterval = time.Second
)

// slotKind says why a test holds a slot, which is a locked file. The test
// programs of all folders run at the same time, and perhaps those of another
// checkout, so only the file system can count the tests of all. The kernel
// releases the lock when a process ends, however it ends.
type slotKind string

const (
	slotLong    slotKind = "long"    // a long test waits to start its cluster
	slotEarly   slotKind = "early"   // the cluster has started, but its test is not scheduled yet
	slotQuiet   slotKind = "quiet"   // the test needs a processor for itself
	slotRunning slotKind = "working" // the test is running
)

// waitToStart waits until one more cluster may start. The long tests go first, so
// that none is left alone at the end. A test that has a cluster may start another
// at once.
func waitToStart(t testing.TB, o Options) (started func()) {
	t.Helper()
	releaseLong := func() {}
	if o.Long {
		releaseLong = slotLong.acquire(t, "", func() bool { return true })
	}
	defer releaseLong()
	return slotEarly.acquire(t, "to start", func() bool {
		return len(slotEarly.acquiredTimes()) < maxEarlyClusters && (o.Long || len(slotLong.acquiredTimes()) == 0)
	})
}

// waitForTurn waits until the processors have time for one more test. The load of the tests differs a lot, because most
// of them mainly wait. So a fixed number of tests would be either too small for a machine without other load, or so
// large that the product misses its own timeouts on a busy one. One test for each processor may always run. While a
// quiet test runs, no more than that are admitted.
func waitForTurn(t testing.TB, o Options) {
	t.Helper()
	if o.Quiet {
		slotQuiet.acquire(t, "for another quiet test", func() bool { return len(slotQuiet.acquiredTimes()) == 0 })
	}
	slotRunning.acquire(t, "for a processor", func() bool {
		others := slotRunning.acquiredTimes()
		if len(others) < runtime.NumCPU() {
			return true
		}
		if len(slotQuiet.acquiredTimes()) > 0 {
			return false
		}
		hasSettled := time.Since(slices.MaxFunc(others, time.Time.Compare)) > loadSettleTime
		return hasSettled && cpuLoadPercent() <= maxLoadPercent
	})
}

var errBusy = errors.New("the processors are busy")

// acquire waits until free returns true, or the test has a cluster. The slot is released when the test ends or
// calls release.
func (s slotKind) acquire(t testing.TB, what string, free func() bool) (release func()) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	ownSuffix := fmt.Sprintf("-%d-%s-", os.Getpid(), name)
	began := time.Now()
	var file *os.File
	tryAcquire := func() error {
		unlock, err := lockFile(filepath.Join(slotDir(), ".lock"))
		if err != nil {
			return err
		}
		defer unlock()
		if own, _ := filepath.Glob(filepath.Join(slotDir(), string(slotRunning)+ownSuffix+"*")); len(own) == 0 && !free() {
			return errBusy
		}
		if file, err = os.CreateTemp(slotDir(), string(s)+ownSuffix); err != nil {
			return err
		}
		return syscall.Flock(int(file.Fd()), syscall.LOCK_EX)
	}
	err := tryAcquire()
	for ; errors.Is(err, errBusy); err = tryAcquire() {
		select {
		case <-t.Context().Done():
			t.Fatal(t.Context().Err())
		case <-time.After(slotPollInterval):
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	if waited := time.Since(began).Round(time.Second); waited > 0 {
		t.Logf("waited %s %s", waited, what)
	}
	release = sync.OnceFunc(func() { _ = os.Remove(file.Name()); _ = file.Close() })
	t.Cleanup(release)
	return release
}

// acquiredTimes returns when each held slot of this kind was acquired. It removes the slots of processes that
// were killed. The caller holds the lock of the directory.
func (s slotKind) acquiredTimes() (since []time.Time) {
	names, _ := filepath.Glob(filepath.Join(slotDir(), string(s)+"-*"))
	for _, name := range names {
		file, err := os.Open(name)
		if err != nil {
			continue // the slot was just released
		}
		if syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			_ = os.Remove(name)
		} else if info, err := file.Stat(); err == nil {
			since = append(since, info.ModTime())
		}
		_ = file.Close()
	}
	return since
}

// slotDir returns the directory of this user's slot files.
var slotDir = sync.OnceValue(func() string {
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = os.TempDir()
	}
	dir := filepath.Join(cache, "unibus-test", "seats")
	_ = os.MkdirAll(dir, 0o700) // an error shows when the first slot is acquired
	return dir
})

// cpuTicks is the processor time since the start of the machine, in ticks.
type cpuTicks struct{ busy, total uint64 }

var lastLoadSample struct {
	sync.Mutex
	at      time.Time
	used    cpuTicks
	percent uint64
}

// cpuLoadPercent returns the part of the processors that was in use in the last seconds, in
// percent. It ignores programs with a low priority, such as the unit tests, because they yield to others. If
// /proc/stat cannot be read, all processors count as busy.
func cpuLoadPercent() uint64 {
	lastLoadSample.Lock()
	defer lastLoadSample.Unlock()
	if time.Since(lastLoadSample.at) < loadSettleTime/2 {
		return lastLoadSample.percent
	}
	ticks, err := readCPUTicks()
	if err != nil || ticks.total <= lastLoadSample.used.total {
		return 100
	}
	lastLoadSample.percent = 100 * (ticks.busy - lastLoadSample.used.busy) / (ticks.total - lastLoadSample.used.total)
	lastLoadSample.at = time.Now()
	lastLoadSample.used = ticks
	return lastLoadSample.percent
}

func readCPUTicks() (u cpuTicks, err error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return u, err
	}
	line, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(line) {
		ticks, err := strconv.ParseUint(field, 10, 64)
		switch {
		case i == 0 || i > 8: // the name, and guests, which are in the others already
			continue
		case err != nil:
			return u, err
		case i != 2 && i != 4 && i != 5: // nice, idle, iowait
			u.busy += ticks
		}
		u.total += ticks
	}
	return u, nil
}
