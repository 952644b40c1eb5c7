package monitoring

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/team"
)

func withBackupKey(t *testing.T, m *monitored) *team.StateBackup {
	s := &team.StateBackup{World: m.World, WorkDir: t.TempDir()}
	s.KeyFile = filepath.Join(s.WorkDir, "backup.key")
	s.Want(t, 0, "recipients", "backup", "key", "--out", s.KeyFile)
	return s
}

func backupTimerStops(t *testing.T, m *monitored, _ *prometheus) func() {
	s := withBackupKey(t, m)
	create := func(every string) {
		s.Want(t, 0, "wrote", "--direct", "backup", "create", "--dir", t.TempDir(), "--every", every, "--recipients-file", s.KeyFile+".pub")
	}
	create("1s")
	return func() { create("0") }
}

// declaredBackupsFail has a command that fails on n1, and a backup on n2 that was killed.
func declaredBackupsFail(t *testing.T, m *monitored, _ *prometheus) func() {
	s := withBackupKey(t, m)
	s.Declare(t, "exit 1")
	s.RunJob(t, 1, "full", 3, "the command failed")
	s.Declare(t, "cat >/dev/null")
	s.RunJob(t, 2, "full", 0, "copied")
	if err := os.WriteFile(filepath.Join(s.WorkDir, "n2", ".progress"), []byte(`{"backup":{"error":"it was interrupted"}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	s.RunJob(t, 2, "full", 0, "")
	t.Cleanup(func() { s.Undeclare(t) })
	return func() {
		s.RunJob(t, 1, "full", 0, "copied")
		s.RunJob(t, 2, "full-now", 0, "copied")
	}
}
