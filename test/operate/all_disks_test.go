package operate

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// cutPower makes a disk forget everything that was not synced, and refuse all access
// until it is repaired.
func (d *disk) cutPower() error {
	const (
		shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
		noLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
	)
	dir, err := os.Open(d.store)
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush), dir.Close()) //nolint:gosec // a descriptor is small
}

// TestAllDisksSick: if the disks of all nodes are full, the cluster reports it, and
// recovers by itself after somebody has freed space. If all nodes lose power at once,
// no acknowledged message is lost.
func TestAllDisksSick(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	d := &damagedCluster{newLocalRunner(t)}
	nodes, disks := []string{"n1", "n2", "n3"}, []*disk{}
	for _, node := range nodes {
		disks = append(disks, newDisk(t, filepath.Join(d.dir, node)))
	}
	each := func(do func(*disk) error) {
		t.Helper()
		for _, disk := range disks {
			if err := do(disk); err != nil {
				t.Fatal(err)
			}
		}
	}
	status := func(well bool, words string) {
		t.Helper()
		cluster.WaitFor(t, 2*time.Minute, "cluster status with "+words, func() error {
			out, err := d.unibusctl("cluster", "status").CombinedOutput()
			if well != (err == nil) || strings.Count(string(out), words) < len(nodes) {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	}
	d.must(0, "up")
	d.cli(0, "", "", "room", "create", "ops", "--durable")
	d.cli(0, "", "before\n", "room", "pub", "ops")

	each(func(disk *disk) error { return fillDisk(disk.store) })
	status(false, "its store takes no writes")
	each(func(disk *disk) error { return os.Remove(filepath.Join(disk.store, "ballast")) })
	status(true, "serves")
	d.cli(0, "before", "", "room", "history", "ops")

	d.cli(0, "", "after\n", "room", "pub", "ops")
	each((*disk).cutPower)
	for _, node := range nodes {
		d.must(0, "kill", node)
	}
	each((*disk).repair)
	d.must(0, "up")
	d.cli(0, "after", "", "room", "history", "ops")
	d.cli(0, "OK", "", "cluster", "check", "--deep")
}
