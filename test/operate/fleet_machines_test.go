package operate

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Fleets survive what happens to real machines: they are cloned, rebuilt and oddly named, and their invites end.
func TestFleetsOfRealMachines(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newFleetWorld(t, cluster.Options{Lease: 4 * time.Second, Long: true})
	t.Run("clone", w.checkClone)
	t.Run("ended invite", w.checkEndedInvite)
}

// join runs the printed command of an invite on a host that has only the directory profile.
func (w fleetWorld) join(t *testing.T, code int, words string, command []string, profile string, args ...string) {
	t.Helper()
	bare := map[string]string{"HOME": "", "XDG_CONFIG_HOME": t.TempDir()}
	for k := range w.CLIEnv("") {
		bare[k] = ""
	}
	r := w.In(t).CLIEnvironment(bare, nil, slices.Concat(command, args, []string{"--profile", profile})...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Fatalf("join %s: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
}

func (w fleetWorld) checkClone(t *testing.T) {
	_, command := w.createInvite(t, "vm-", 2)
	original, clone := t.TempDir(), filepath.Join(t.TempDir(), "profile")
	for range 2 {
		w.join(t, 0, "as vm-1-fra-example-org,", command, original, "--handle", "VM-1.fra.example.org")
	}
	if err := os.CopyFS(clone, os.DirFS(original)); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Join(clone, "identity.nk"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.join(t, 1, "if this machine is a clone", command, clone, "--handle", "vm-2")
	if err := os.RemoveAll(clone); err != nil {
		t.Fatal(err)
	}
	w.join(t, 0, "as vm-2,", command, clone, "--handle", "vm-2")
}

// A profile that was refused takes another invite. One that has joined does not, and keeps working.
func (w fleetWorld) checkEndedInvite(t *testing.T) {
	ended, endedCommand := w.createInvite(t, "late-", 2)
	w.want(t, 0, "", "invite", "withdraw", ended.ID, "--yes")
	_, command := w.createInvite(t, "late-", 2)
	profile := t.TempDir()
	w.join(t, 1, "not accepted", endedCommand, profile, "--handle", "late-1")
	w.join(t, 0, "as late-1,", command, profile, "--handle", "late-1")
	w.join(t, 1, "is there already", endedCommand, profile, "--handle", "late-1")
	w.join(t, 0, "as late-1,", command, profile, "--handle", "late-1")
}
