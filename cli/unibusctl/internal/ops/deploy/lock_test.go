package deploy

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// One run at a time has the lock. Once it has expired and another has taken it, the first can change nothing, not even later.
func TestLock(t *testing.T) {
	o, dir := setupThreeNodes(t)
	c := quietConsole()
	now := time.Now()
	c.Clock = func() time.Time { // nobody waits long
		now = now.Add(time.Hour)
		return now
	}
	d, err := newDeployment(c, o)
	if err != nil {
		t.Fatal(err)
	}
	lock := func(ctx context.Context) (context.Context, func()) {
		t.Helper()
		ctx, _, unlock, err := remote.TakeLock(ctx, c, d.allHosts[1:2])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(unlock)
		return ctx, unlock
	}
	first, _ := lock(t.Context())
	_, unlockInner := lock(first)
	unlockInner()
	if err := Rollback(t.Context(), c, o, "", false); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("a second run: %v", err)
	}
	assertFileContents(t, dir, "new", "new", "new")

	if err := os.Remove(filepath.Join(dir, "n2", "renewed")); err != nil {
		t.Fatal(err)
	}
	_, unlockSecond := lock(t.Context())
	unlockSecond()
	if err := Rollback(first, c, o, "", false); err == nil || !strings.Contains(err.Error(), "another has taken over") {
		t.Errorf("a run that has lost the lock: %v", err)
	}
	if err := Rollback(t.Context(), c, o, "", false); err != nil {
		t.Error(err)
	}
	assertFileContents(t, dir, "old", "old", "old")
}
