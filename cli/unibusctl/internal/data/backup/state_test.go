package backup

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// oneUserCluster holds one user and the cursor in memory, so that a test decides how the runs of
// several nodes interleave. test/backup has the real cluster.
type oneUserCluster struct {
	t             *testing.T
	user          record.User
	userRevision  uint64 // revision of the user
	cursor        rescue.StateCursor
	now           time.Time
	uploadedRoles map[string]bus.Role // the user's role in each uploaded file, by file name
	arrivalOrder  []string            // file names, in order of arrival
}

func newOneUserCluster(t *testing.T) *oneUserCluster {
	return &oneUserCluster{
		t: t, user: accesstest.User(accesstest.Key(t), "ann"), userRevision: 1,
		now: time.Unix(1_800_000_000, 0), uploadedRoles: map[string]bus.Role{},
	}
}

func (c *oneUserCluster) setRole(role bus.Role) { c.user.Role, c.userRevision = role, c.userRevision+1 }

func (c *oneUserCluster) Load(context.Context) (rescue.StateCursor, error) { return c.cursor, nil }

func (c *oneUserCluster) Store(_ context.Context, next rescue.StateCursor) (uint64, error) {
	if next.Revision != c.cursor.Revision {
		return 0, bus.E(bus.Conflict, "moved")
	}
	next.Revision, next.StoredAt = next.Revision+1, c.now
	c.cursor = next
	return next.Revision, nil
}

func (c *oneUserCluster) Snapshot(context.Context) (*rescue.Snapshot, error) {
	snap := &rescue.Snapshot{At: c.now, Level: stream.Level8}
	for _, name := range []string{rescue.PartUsers, rescue.PartRooms, rescue.PartMembers, rescue.PartHandles, rescue.PartRoomKeys} {
		snap.Parts = append(snap.Parts, rescue.Part{Name: name})
	}
	snap.Parts[0].Stream = stream.Name(stream.Users)
	snap.Parts[0].Records = []stream.Record{{Key: c.user.Key.Hex(), Revision: c.userRevision, Value: accesstest.Encode(c.t, c.user)}}
	return snap, nil
}

func (c *oneUserCluster) RecentAccessChanges(context.Context) ([]stream.Record, error) {
	return nil, nil
}

func (c *oneUserCluster) Records(ctx context.Context) (lease.Snapshot, error) {
	snap, err := c.Snapshot(ctx)
	return lease.Snapshot{State: snap.Users(), LastSeq: c.userRevision}, err
}

// run simulates one run on a node. during is called once while the upload command runs, and gives that command's
// result; the file is uploaded in any case.
func (c *oneUserCluster) run(during func() error) (StateResult, error) {
	key, err := age.GenerateX25519Identity()
	signer, err2 := nkeys.CreateUser(nkeys.AlgEd25519)
	if err := errors.Join(err, err2); err != nil {
		c.t.Fatal(err)
	}
	return StateCopier{
		Cursors: c, Recipients: []age.Recipient{key.Recipient()}, Signer: signer, Warn: c.t.Errorf,
		Now:    func() time.Time { return c.now },
		Source: func(context.Context) (StateSource, error) { return c, nil },
		Writes: func(_ context.Context, cursor rescue.StateCursor) (w rescue.Writes, _ error) {
			if c.userRevision > cursor.Records.Sequence {
				w.Records = c.now
			}
			return w, nil
		},
		Upload: func(_ context.Context, name string, _ []byte) (err error) {
			role := c.user.Role
			if during != nil {
				first := during
				during = nil
				err = first()
			}
			c.uploadedRoles[name], c.arrivalOrder = role, append(c.arrivalOrder, name)
			return err
		},
	}.Run(c.t.Context())
}

func (c *oneUserCluster) mustRun(copies bool, during func() error) {
	c.t.Helper()
	if r, err := c.run(during); err != nil || r.Copied != copies {
		c.t.Fatalf("copied: %v, want %v: %v", r.Copied, copies, err)
	}
}

// wantNewest checks the last file by name, and the last one to arrive, which a fixed name would hold.
func (c *oneUserCluster) wantNewest(role bus.Role) {
	c.t.Helper()
	byName := slices.Max(slices.Collect(maps.Keys(c.uploadedRoles)))
	byArrival := c.arrivalOrder[len(c.arrivalOrder)-1]
	if c.uploadedRoles[byName] != role || c.uploadedRoles[byArrival] != role {
		c.t.Errorf("the newest file does not say %s: %v, arrived as %q", role, c.uploadedRoles, c.arrivalOrder)
	}
}

func TestStateIsCopiedOnlyAfterAChange(t *testing.T) {
	c := newOneUserCluster(t)
	c.mustRun(true, nil)
	c.mustRun(false, nil)
	c.setRole(bus.Member) // unchanged role
	c.mustRun(false, nil)
	c.now = c.now.Add(25 * time.Hour)
	if c.mustRun(false, nil); !c.cursor.StoredAt.Equal(c.now) {
		t.Error("the cursor of a quiet cluster is not stored again, and would expire")
	}
	c.setRole(bus.Admin)
	c.now = c.now.Add(-26 * time.Hour) // a node whose clock is behind
	c.mustRun(true, nil)
	c.wantNewest(bus.Admin)
}

func TestSlowCopyNeverBuriesANewerOne(t *testing.T) {
	c := newOneUserCluster(t)
	c.setRole(bus.Admin)
	c.mustRun(true, func() error {
		c.setRole(bus.Member)
		c.mustRun(true, nil) // another node
		return nil
	})
	c.wantNewest(bus.Member)
	c.mustRun(false, nil)
}

func TestFailedCopyIsRepeatedAfterARevert(t *testing.T) {
	c := newOneUserCluster(t)
	c.mustRun(true, nil)
	c.setRole(bus.Admin)
	if _, err := c.run(func() error { return errors.New("timeout after the file has arrived") }); err == nil ||
		c.cursor.PendingSince.IsZero() {
		t.Fatalf("%v, pending since %s", err, c.cursor.PendingSince)
	}
	c.setRole(bus.Member)
	c.mustRun(true, nil)
	c.wantNewest(bus.Member)
}

func TestUploadCountsOnlyIfTheCommandStoredEverything(t *testing.T) {
	for _, size := range []int{100, 1 << 20} { // smaller and larger than a pipe
		file, dir := bytes.Repeat([]byte("x"), size), t.TempDir()
		for line, want := range map[string]string{
			`cat >"$DIR/$UNIBUS_BACKUP_NAME"`:     "",
			`cat >/dev/null; echo denied; exit 4`: "exit status 4: denied",
			`true`:                                "unread",
			`dd bs=10 count=1 of=/dev/null`:       "unread",
		} {
			err := Command{Line: line, Environ: append(os.Environ(), "DIR="+dir), Timeout: time.Minute}.Upload(t.Context(), "a.state", file)
			if (err == nil) != (want == "") || (err != nil && (!strings.Contains(err.Error(), want) || bus.CodeOf(err) != bus.Unavailable)) {
				t.Errorf("%s with %d bytes: %v, want %q", line, size, err, want)
			}
		}
		if got, err := os.ReadFile(filepath.Join(dir, "a.state")); err != nil || !bytes.Equal(got, file) {
			t.Errorf("%d of %d bytes arrived: %v", len(got), size, err)
		}
	}
}

func TestUploadStopsAHangingCommand(t *testing.T) {
	err := Command{
		Line: `trap '' TERM; sleep 600 | cat`, Environ: os.Environ(),
		Timeout: 200 * time.Millisecond,
	}.Upload(t.Context(), "a.state", []byte("x"))
	if err == nil || !strings.Contains(err.Error(), "stopped after 200ms") {
		t.Error(err)
	}
}

func TestStateBackupsDisplaceNoNightlyOnes(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	names := []string{FileName(now.Add(-24 * time.Hour)), StateName(now.Add(-2 * time.Hour)), StateName(now.Add(-time.Hour)), FileName(now)}
	for _, name := range names {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(magic), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if removed, err := Prune(dir, 2, names[3], now); err != nil || len(removed) > 0 {
		t.Errorf("removed %q: %v", removed, err)
	}
}
