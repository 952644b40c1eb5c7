package rooms

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// maxMemoryGrowthKiB is the growth in memory that a service or unibusctl may have while it
// transfers a file of any size.
const maxMemoryGrowthKiB = 64 << 10 // KiB

// Neither membership nor unibusctl may keep a whole large file in memory, encrypted or
// not, even if a node dies during the download.
func (b *blobWorld) testLargeFileUsesBoundedMemory(t *testing.T) {
	cluster.RequireFull(t)
	b.deleteAllFiles(t)
	l := &largeFile{blobWorld: b, size: 1 << 30, dir: t.TempDir(), identity: b.writer.SeedFile(t)}
	f, err := os.Create(l.file())
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.New()
	if _, err := io.CopyN(io.MultiWriter(f, sum), rand.Reader, l.size); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	l.digest = sum.Sum(nil)
	l.baselineKiB = l.run(t, nil, "room", "files", "ops")
	l.run(t, nil, "room", "create", "strongbox", "--encrypted")
	l.run(t, nil, "room", "rekey", "strongbox")
	for _, room := range []string{"ops", "strongbox"} {
		t.Run(room, func(t *testing.T) { l.checkRoundTrip(t, room) })
	}
}

// largeFile is a large file that the test sends through the cluster.
type largeFile struct {
	*blobWorld
	size          int64
	digest        []byte
	dir, identity string
	baselineKiB   int64 // memory of a unibusctl that transfers no file, in KiB
}

func (l *largeFile) file() string { return filepath.Join(l.dir, "large") }

func (l *largeFile) checkRoundTrip(t *testing.T, room string) {
	l.runWithMemoryLimit(t, nil, "room", "put", room, l.file())
	out := filepath.Join(l.dir, "out "+room)
	l.runWithMemoryLimit(t, nil, "room", "get", room, "large", out)
	l.wantSameDigest(t, out)
	var kill sync.Once
	l.runWithMemoryLimit(t, func() {
		if l.downloadedBytes(t, room) > l.size/4 {
			kill.Do(func() { l.Kill(1) })
		}
	}, "room", "get", room, "large", out, "--force")
	if l.Alive(1, cluster.Membership) {
		t.Error("the download ended before its node was killed")
	}
	l.wantSameDigest(t, out)
	l.StartNode(1)
	l.WaitHealthy(time.Minute, 1, 2, 3)
	if err := os.Remove(out); err != nil {
		t.Fatal(err)
	}
	l.run(t, nil, "room", "rm", room, "large", "--yes")
}

// downloadedBytes returns the size on disk of the current download from a room, without
// earlier downloads.
func (l *largeFile) downloadedBytes(t *testing.T, room string) (size int64) {
	entries, err := os.ReadDir(l.dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if info, err := e.Info(); err == nil && e.Name() != "large" && e.Name() != "out "+room {
			size += info.Size()
		}
	}
	return size
}

func (l *largeFile) wantSameDigest(t *testing.T, out string) {
	t.Helper()
	f, err := os.Open(out)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	got := sha256.New()
	if _, err := io.Copy(got, f); err != nil || !bytes.Equal(got.Sum(nil), l.digest) {
		t.Errorf("what came back is something else: %v", err)
	}
}

// runWithMemoryLimit runs unibusctl. The memory of unibusctl and of each membership service may
// grow by at most maxMemoryGrowthKiB.
func (l *largeFile) runWithMemoryLimit(t *testing.T, meanwhile func(), args ...string) {
	t.Helper()
	before := map[int]int64{}
	for _, i := range l.Nodes() {
		before[i] = resetPeakMemory(t, l.PID(i, cluster.Membership))
	}
	began := time.Now()
	grew := l.run(t, meanwhile, args...) - l.baselineKiB
	took, service := time.Since(began), int64(0)
	for i, n := range before {
		if !l.Alive(i, cluster.Membership) {
			continue
		}
		after, err := cluster.ProcessMemoryKiB(l.PID(i, cluster.Membership), "VmHWM")
		if err != nil {
			t.Fatal(err)
		}
		service = max(service, after-n)
	}
	t.Logf("%s %s: %s, %.1f MiB/s, membership grew by %d KiB, unibusctl by %d", args[1], args[2],
		took.Round(10*time.Millisecond), float64(l.size)/(1<<20)/took.Seconds(), service, grew)
	if grew > maxMemoryGrowthKiB || service > maxMemoryGrowthKiB {
		t.Errorf("%v: unibusctl grew by %d KiB, membership by %d KiB", args[:3], grew, service)
	}
}

// run runs unibusctl and returns its peak memory in KiB. It calls meanwhile repeatedly
// until the command ends.
func (l *largeFile) run(t *testing.T, meanwhile func(), args ...string) (peak int64) {
	t.Helper()
	cmd := l.CLICommand(map[string]string{"UNIBUS_IDENTITY": l.identity}, args...)
	var text bytes.Buffer
	cmd.Stdout, cmd.Stderr = &text, &text
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	// For an ended child the kernel reports at least the memory that its parent had at
	// the start. So this reads the value while the child runs.
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	look := time.NewTicker(2 * time.Millisecond)
	defer look.Stop()
	for running := true; running; {
		select {
		case err := <-ended:
			if running = false; err != nil {
				t.Fatalf("%v: %v\n%s", args, err, &text)
			}
		case <-look.C:
			if n, err := cluster.ProcessMemoryKiB(cmd.Process.Pid, "VmHWM"); err == nil {
				peak = n // the kernel never lowers this value
			}
			if meanwhile != nil {
				meanwhile()
			}
		}
	}
	return peak
}

// resetPeakMemory resets the peak memory of a process to its current memory, and returns that
// in KiB.
func resetPeakMemory(t testing.TB, pid int) int64 {
	t.Helper()
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0o600); err != nil {
		t.Fatal(err)
	}
	n, err := cluster.ProcessMemoryKiB(pid, "VmRSS")
	if err != nil {
		t.Fatal(err)
	}
	return n
}
