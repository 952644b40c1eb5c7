package damage

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/tier"
)

// TestAllDisksSick: if the disks of all nodes are full, the cluster reports it, and
// recovers by itself after somebody has freed space. If all nodes lose power at once,
// no acknowledged message is lost.
func TestAllDisksSick(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	d := &damagedCluster{cluster.NewLocalRunner(t)}
	nodes, disks := []string{"n1", "n2", "n3"}, []*fault.Disk{}
	for _, node := range nodes {
		disks = append(disks, fault.NewDisk(t, filepath.Join(d.Dir, node)))
	}
	each := func(do func(*fault.Disk) error) {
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
	d.Must(0, "up")
	d.cli(0, "", "", "room", "create", "ops", "--durable")
	d.cli(0, "", "before\n", "room", "pub", "ops")

	each(func(disk *fault.Disk) error { return fault.FillDisk(disk.Store) })
	status(false, "its store takes no writes")
	each(func(disk *fault.Disk) error { return os.Remove(filepath.Join(disk.Store, "ballast")) })
	status(true, "serves")
	d.cli(0, "before", "", "room", "history", "ops")

	d.cli(0, "", "after\n", "room", "pub", "ops")
	each((*fault.Disk).CutPower)
	for _, node := range nodes {
		d.Must(0, "kill", node)
	}
	each((*fault.Disk).Repair)
	d.Must(0, "up")
	d.cli(0, "after", "", "room", "history", "ops")
	d.cli(0, "OK", "", "cluster", "check", "--deep")
}
