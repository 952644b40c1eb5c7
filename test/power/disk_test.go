package power

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/cluster"
)

// A power cut keeps what was synced, and drops the rest. Otherwise the other tests would only kill processes.
func TestDiskDropsUnsyncedWrites(t *testing.T) {
	d := cluster.NewDisk(t, t.TempDir())
	synced, unsynced := filepath.Join(d.Dir, "synced"), filepath.Join(d.Dir, "unsynced")
	f := must(os.Create(synced))(t)
	check(t, errors.Join(errorOf(f.WriteString("text")), f.Sync(), f.Close()))
	check(t, os.WriteFile(unsynced, []byte("text"), 0o600))
	check(t, d.CutPower())
	d.Remount(t)
	if text, err := os.ReadFile(synced); string(text) != "text" {
		t.Errorf("the synced file has %q: %v", text, err)
	}
	if text, _ := os.ReadFile(unsynced); len(text) > 0 {
		t.Errorf("the other file has %q", text)
	}
}

// A power cut does not reach another file system that is mounted in the place of the disk.
func TestDiskSparesOtherMounts(t *testing.T) {
	dir := t.TempDir()
	covered := cluster.NewDisk(t, dir)
	cluster.NewDisk(t, dir)
	if err := covered.CutPower(); !errors.Is(err, cluster.ErrForeignMount) {
		t.Errorf("got %v, want %v", err, cluster.ErrForeignMount)
	}
	check(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
}
