package storedisk

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The store of these tests does not exist, so that no link of this machine is followed.
const storeDir = "/srv-of-test/lib/unibus/jetstream"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// table returns the root disk and these mounts, each as "ID PARENT DEVICE ROOT POINT TYPE". @ stands for the top of storeDir.
func table(t *testing.T, rows ...string) Mounts {
	t.Helper()
	text := "1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n"
	for _, row := range rows {
		f := strings.Fields(strings.ReplaceAll(row, "@", "/srv-of-test"))
		text += fmt.Sprintf("%s rw - %s /dev/other rw\n", strings.Join(f[:5], " "), f[5])
	}
	mounts, err := ReadMounts(strings.NewReader(text))
	check(t, err)
	return mounts
}

func newRecords(t *testing.T) Records { return Records(filepath.Join(t.TempDir(), "disk")) }

func admit(t *testing.T, r Records, mounts Mounts) *StartBlocker {
	t.Helper()
	refusal, err := r.Admit(storeDir, mounts)
	check(t, err)
	return refusal
}

// A start is refused if, and only if, the mount of the start before is gone. Accept ends that.
func TestAdmitNeedsTheFormerMount(t *testing.T) {
	const (
		disk   = "2 1 8:16 / @/lib/unibus ext4"
		parent = "3 1 8:32 / @ ext4"
		inner  = "4 1 8:48 / @/lib/unibus/jetstream ext4"
		bound  = "5 1 8:1 /data @/lib/unibus ext4"
		auto   = "6 1 0:40 / @/lib/unibus autofs"

		// Bind mounts of @/disk/unibus, with and without a disk at @/disk.
		boundFromDisk   = "7 3 8:16 /unibus @/lib/unibus ext4"
		boundFromParent = "7 3 8:32 /disk/unibus @/lib/unibus ext4"
	)
	type rows = []string
	for name, c := range map[string]struct {
		before, after rows
		missing       string
	}{
		"on the root disk":                {},
		"a reboot":                        {before: rows{disk}, after: rows{disk}},
		"another device in the old place": {before: rows{disk}, after: rows{"9 1 259:3 / @/lib/unibus xfs"}},
		"moved to a disk of its own":      {after: rows{disk}},
		"moved to a disk below":           {before: rows{parent}, after: rows{parent, "2 3 8:16 / @/lib/unibus ext4"}},
		"a neighbour is gone":             {before: rows{"2 1 8:16 / @/lib/uni ext4", "3 1 8:32 / @/lib/unibus-backup ext4"}},
		"a bind mount stays":              {before: rows{bound}, after: rows{bound}},
		"an automount that works":         {before: rows{disk}, after: rows{auto, "7 6 8:16 / @/lib/unibus ext4"}},
		"a new disk behind a bind mount":  {before: rows{parent, boundFromDisk}, after: rows{parent, "7 3 259:3 /unibus @/lib/unibus xfs"}},
		"a disk replaces a bind mount":    {before: rows{parent, boundFromDisk}, after: rows{parent, "7 3 8:16 / @/lib/unibus ext4"}},

		"bound from under the disk": {before: rows{parent, boundFromDisk}, after: rows{parent, boundFromParent}, missing: "@/lib/unibus"},
		"bound from the disk's mount point": {
			before: rows{parent, "7 3 8:16 / @/lib/unibus ext4"}, after: rows{parent, "7 3 8:32 /disk @/lib/unibus ext4"},
			missing: "@/lib/unibus",
		},

		"not mounted":                  {before: rows{disk}, missing: "@/lib/unibus"},
		"a parent is not mounted":      {before: rows{parent}, missing: "@"},
		"the store_dir is not mounted": {before: rows{inner}, after: rows{disk}, missing: "@/lib/unibus/jetstream"},
		"only a parent is mounted":     {before: rows{disk}, after: rows{parent}, missing: "@/lib/unibus"},
		"covered by a parent":          {before: rows{disk}, after: rows{disk, parent}, missing: "@/lib/unibus"},
		"a bind mount is gone":         {before: rows{bound}, missing: "@/lib/unibus"},
		"bound from the root disk":     {before: rows{disk}, after: rows{bound}, missing: "@/lib/unibus"},
		"an automount that fails":      {before: rows{disk}, after: rows{auto}, missing: "@/lib/unibus"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRecords(t)
			if refusal := admit(t, r, table(t, c.before...)); refusal != nil {
				t.Fatalf("a node without records is refused: %+v", refusal)
			}
			want := strings.Replace(c.missing, "@", "/srv-of-test", 1)
			for range 2 { // a refusal adopts nothing
				got := ""
				if refusal := admit(t, r, table(t, c.after...)); refusal != nil {
					got = refusal.MissingMount
				}
				if got != want {
					t.Fatalf("the missing mount is %q, want %q", got, want)
				}
			}
			check(t, r.Accept())
			if refusal := admit(t, r, table(t, c.after...)); refusal != nil {
				t.Errorf("refused after Accept: %+v", refusal)
			}
		})
	}
}

// A store that was moved to a disk is guarded from its first start there, and starts again when the disk is back.
func TestAdmitFollowsTheStore(t *testing.T) {
	r := newRecords(t)
	withDisk := table(t, "2 1 8:16 / @/lib/unibus ext4")
	admit(t, r, table(t))
	admit(t, r, withDisk)
	if admit(t, r, table(t)) == nil {
		t.Error("it starts without its new disk")
	}
	if refusal := admit(t, r, withDisk); refusal != nil {
		t.Errorf("it is refused with its disk: %+v", refusal)
	}
}

// An earlier release didn't record which directory was mounted. Its record allows the start, which then completes it.
func TestAdmitCompletesAnOlderRecord(t *testing.T) {
	r := Records(t.TempDir())
	check(t, os.WriteFile(r.locationFile(), []byte(`{"mount":"/srv-of-test/lib/unibus","own_device":true}`), 0o600))

	if blocker := admit(t, r, table(t, "2 1 8:16 /unibus @/lib/unibus ext4")); blocker != nil {
		t.Fatalf("the first start after the upgrade is blocked: %+v", blocker)
	}
	if admit(t, r, table(t, "2 1 8:32 /disk/unibus @/lib/unibus ext4")) == nil {
		t.Error("the server starts without its disk")
	}
}

// A mount that also holds the records is not the store's own: a sandbox or a container may make it, and a shell lack it.
func TestAdmitIgnoresTheMountOfTheRecords(t *testing.T) {
	dir := resolveSymlinks(t.TempDir())
	r := Records(filepath.Join(dir, "disk"))
	_, err := r.Admit(filepath.Join(dir, "state"), table(t, "2 1 8:16 / "+dir+" ext4"))
	check(t, err)
	if refusal := r.FindBlocker(table(t)); refusal != nil {
		t.Errorf("refused: %+v", refusal)
	}
}

func TestAdmitFollowsLinks(t *testing.T) {
	dir := resolveSymlinks(t.TempDir())
	disk := filepath.Join(dir, "my disk")
	check(t, os.Mkdir(disk, 0o700))
	check(t, os.Symlink(disk, filepath.Join(dir, "link")))
	r := newRecords(t)
	_, err := r.Admit(filepath.Join(dir, "link", "jetstream"), table(t, "2 1 8:16 / "+dir+`/my\040disk ext4`))
	check(t, err)
	if refusal := r.FindBlocker(table(t)); refusal == nil || refusal.MissingMount != disk {
		t.Errorf("got %+v, want that %s is missing", refusal, disk)
	}
}

// Records that a full disk or a power cut has left empty refuse the start.
func TestEmptyRecordsRefuse(t *testing.T) {
	for file, says := range map[string]string{"mount.json": "Is the disk mounted?", "exchange.json": "any stream may be harmed"} {
		r := Records(t.TempDir())
		check(t, os.WriteFile(filepath.Join(string(r), file), nil, 0o600))
		if refusal := admit(t, r, table(t)); refusal == nil || !strings.Contains(strings.Join(refusal.Details(), " "), says) {
			t.Errorf("an empty %s: got %+v, want %q", file, refusal, says)
		}
		check(t, r.Accept())
		if refusal := admit(t, r, table(t)); refusal != nil {
			t.Errorf("an empty %s: refused after Accept: %+v", file, refusal)
		}
	}
}

func FuzzReadMounts(f *testing.F) {
	f.Add("1 1 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:5 /a /var\\040x rw shared:2 - tmpfs  rw\n")
	f.Add("1 2 8:1 / / rw - ext4 a rw\n2 1 8:1 / / rw - ext4 a rw\n")
	f.Fuzz(func(_ *testing.T, text string) {
		if mounts, err := ReadMounts(strings.NewReader(text)); err == nil {
			mounts.containing("/var x/lib").describe("/var x/lib")
		}
	})
}
