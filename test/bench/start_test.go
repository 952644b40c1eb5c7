package bench

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"unibus.internal/test/cluster"
)

// BenchmarkStart measures the start of a node whose page cache is empty, without and with data in an account. It runs once, regardless
// of b.N.
func BenchmarkStart(b *testing.B) {
	megabytes, err := strconv.Atoi(sized("2000", "20"))
	must(b, err)
	r := newRestoreBench(b, megabytes)
	out := table{os.Stdout}
	out.head("The start of one node, until it is healthy. The median of %d.", sized(3, 1))
	measure := func(what string, stop func()) {
		var checks, starts []float64
		for range sized(3, 1) {
			stop()
			check, start := timeStart(b, r.c)
			checks = append(checks, check.Seconds())
			starts = append(starts, start.Seconds())
		}
		out.row("seconds, "+what, "", "%.1f, of which the check %.1f", median(starts), median(checks))
	}
	term := func() { r.c.Term(startedNode) }
	measure("no data", term)
	for _, messageBytes := range []int{1 << 10, 8 << 10, 32 << 10, 128 << 10} {
		r.fill(fmt.Sprint("OF", messageBytes), megabytes<<20/4/messageBytes, messageBytes)
	}
	measure(fmt.Sprintf("%d MB, after a stop", megabytes), term)
	measure("  never checked before", func() {
		term()
		must(b, os.RemoveAll(filepath.Join(r.c.StoreDir(startedNode), "jetstream", "_unibus", "account-ledger")))
	})
	measure("  after a crash amid writes", func() {
		for name := range r.counts {
			cluster.WaitFor(b, stallTimeout, "a message", func() error {
				_, err := r.js.Publish(b.Context(), name, nil)
				return err
			})
		}
		r.c.Kill(startedNode)
	})
}

const startedNode = 3

// timeStart starts the stopped node. It returns the time of the check of its store, and the time until it is healthy.
func timeStart(b *testing.B, c *cluster.Cluster) (check, start time.Duration) {
	must(b, dropPageCache(c.StoreDir(startedNode)))
	began := time.Now()
	c.StartNode(startedNode)
	c.WaitHealthy(stallTimeout, startedNode)
	start = time.Since(began)
	c.WaitHealthy(stallTimeout)
	return c.LastStoreCheck(startedNode), start
}

func dropPageCache(dir string) error {
	unix.Sync()
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close() //nolint:errcheck // it is not written
		return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	})
}
