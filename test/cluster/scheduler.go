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
	// loadSettleTime is how long a new test takes to show up in the measured CPU load.
	loadSettleTime = 4 * time.Second
	// maxEarlyClusters is how many clusters may start before their test is scheduled. A new cluster needs
	// little CPU, and cannot confirm a change during its first 12 s.
	maxEarlyClusters = 2
	// slotPollInterval is the pause between attempts to acquire a slot. It is long because a hundred tests may
	// be polling at once, which costs CPU.
	slotPollInterval = time.Second
)

// slotKind says why a test holds a slot, which is a locked file. The test binaries of all packages run at the same
// time, perhaps with those of another checkout, so only the file system can count all tests. The kernel releases the
// lock when a process exits for any reason.
type slotKind string

const (
	slotLong    slotKind = "long"    // a long test waits to start its cluster
	slotEarly   slotKind = "early"   // the cluster has started, but its test is not scheduled yet
	slotQuiet   slotKind = "quiet"   // the test needs a CPU to itself
	slotRunning slotKind = "working" // the test is running
)

// waitToStart waits until another cluster may start, and returns a function to call once it has started. Long tests go
// first, so that none is left running alone at the end. A test that is already running may start another cluster
// immediately.
func waitToStart(t testing.TB, o Options) (started func()) {
	t.Helper()
	releaseLong := func() {}
	if o.Long {
		// While a long test waits, it holds a slot that keeps the other tests from starting.
		releaseLong = slotLong.acquire(t, "", func() bool { return true })
	}
	defer releaseLong()

	// An "early" slot stands for a cluster that has started but whose test isn't running yet.
	return slotEarly.acquire(t, "to start", func() bool {
		return len(slotEarly.acquiredTimes()) < maxEarlyClusters && (o.Long || len(slotLong.acquiredTimes()) == 0)
	})
}

// waitForTurn waits until the host has CPU capacity for one more test. One test per CPU may always run. More are
// admitted only while the measured load is low and no quiet test (Options.Quiet) is running.
//
// A fixed number wouldn't work, because most tests mainly wait: it would either be too small for an idle host, or so
// large that unibus misses its own timeouts on a busy one.
func waitForTurn(t testing.TB, o Options) {
	t.Helper()
	if o.Quiet {
		slotQuiet.acquire(t, "for another quiet test", func() bool { return len(slotQuiet.acquiredTimes()) == 0 })
	}

	slotRunning.acquire(t, "for a processor", func() bool {
		startTimes := slotRunning.acquiredTimes()
		if len(startTimes) < runtime.NumCPU() {
			return true
		}
		if len(slotQuiet.acquiredTimes()) > 0 {
			return false
		}

		// The most recently admitted test needs time to show up in the load.
		hasSettled := time.Since(slices.MaxFunc(startTimes, time.Time.Compare)) > loadSettleTime
		return hasSettled && cpuLoadPercent() <= maxLoadPercent
	})
}

var errBusy = errors.New("the processors are busy")

// acquire waits until isFree returns true, and then takes a slot of this kind by creating and locking a file. A test
// that is already running doesn't wait. The slot is released when the test ends or calls release. what describes the
// wait in the log.
func (s slotKind) acquire(t testing.TB, what string, isFree func() bool) (release func()) {
	t.Helper()
	testName, _, _ := strings.Cut(t.Name(), "/")
	testSuffix := fmt.Sprintf("-%d-%s-", os.Getpid(), testName)
	began := time.Now()

	var file *os.File
	tryAcquire := func() error {
		unlock, err := lockFile(filepath.Join(slotDir(), ".lock"))
		if err != nil {
			return err
		}
		defer unlock()

		// Check and take the slot under the directory's lock, which all test processes share. A test that already holds
		// a "running" slot skips the check.
		if runningSlots, _ := filepath.Glob(filepath.Join(slotDir(), string(slotRunning)+testSuffix+"*")); len(runningSlots) == 0 && !isFree() {
			return errBusy
		}

		if file, err = os.CreateTemp(slotDir(), string(s)+testSuffix); err != nil {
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

// acquiredTimes returns the time at which each held slot of this kind was acquired. It removes slots that were left
// behind by killed processes. The caller must hold the directory's lock.
func (s slotKind) acquiredTimes() (times []time.Time) {
	names, _ := filepath.Glob(filepath.Join(slotDir(), string(s)+"-*"))
	for _, name := range names {
		file, err := os.Open(name)
		if err != nil {
			continue // the slot was just released
		}

		// If we can lock the file, its owner is gone.
		if syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			_ = os.Remove(name)
		} else if info, err := file.Stat(); err == nil {
			times = append(times, info.ModTime())
		}
		_ = file.Close()
	}
	return times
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

// cpuTicks is the CPU time since the host booted, in clock ticks.
type cpuTicks struct{ busy, total uint64 }

var lastLoadSample struct {
	sync.Mutex
	at      time.Time
	used    cpuTicks
	percent uint64
}

// cpuLoadPercent returns the host's CPU load since the previous sample, in percent. It ignores low-priority processes
// such as the unit tests, because they yield to others. If /proc/stat can't be read, it returns 100.
func cpuLoadPercent() uint64 {
	lastLoadSample.Lock()
	defer lastLoadSample.Unlock()

	// Reuse a recent sample.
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

// readCPUTicks returns the host's busy and total CPU time from the first line of /proc/stat. Time spent in low-priority
// (niced) processes doesn't count as busy.
func readCPUTicks() (sum cpuTicks, err error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return sum, err
	}

	line, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(line) {
		ticks, err := strconv.ParseUint(field, 10, 64)
		switch {
		case i == 0 || i > 8: // the label "cpu", and guest time, which the other fields already include
			continue
		case err != nil:
			return sum, err
		case i != 2 && i != 4 && i != 5: // all but nice, idle and iowait
			sum.busy += ticks
		}
		sum.total += ticks
	}
	return sum, nil
}
