package power

import (
	"errors"
	"os"
	"os/exec"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// An operator moves the stores of all nodes with a common tool. The copies have other inodes and times, which is no damage.
func TestCopiedStores(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	if _, err := exec.LookPath("rsync"); err != nil {
		t.Skip("there is no rsync (Debian: apt-get install rsync)")
	}
	w := newWorld(t, cluster.Options{Long: true}, 1, bus.DuplicateWindow)
	w.work(3 * time.Second)
	w.causeSnapshots(bySize)
	for _, c := range []struct {
		script   string // copies $1 to $2
		isEarly  bool   // it first runs beside the server too, to shorten the outage
		isKilled bool
	}{
		{script: `cp -a "$1" "$2"`},
		{script: `cp -r "$1" "$2"`, isKilled: true},
		{script: `rsync -a --delete "$1/" "$2" || [ $? = 24 ]`, isEarly: true}, // 24: a file has vanished
		{script: `mkdir "$2" && tar -C "$1" -c . | tar -C "$2" -x`},
	} {
		t.Log(c.script)
		copyStore := func(node int) { check(t, run("sh", "-c", c.script, "sh", w.StoreDir(node), w.StoreDir(node)+".new")) }
		if c.isEarly {
			for _, i := range w.Nodes() {
				copyStore(i)
			}
		}
		w.work(5 * time.Second)
		w.waitChecked()
		if c.isKilled {
			w.kill(w.Nodes()...)
		} else {
			w.shutDown(w.Nodes()...)
		}
		for _, i := range w.Nodes() {
			copyStore(i)
			check(t, errors.Join(os.RemoveAll(w.StoreDir(i)), os.Rename(w.StoreDir(i)+".new", w.StoreDir(i))))
		}
		w.bootAndServe(w.Nodes()...)
		w.verify()
	}
	w.finish(5)
}
