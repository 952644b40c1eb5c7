package team

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
)

// Declare gives each node a schedule of nightly backups that are copied off-site with command, as `deploy stage` would.
func (s *StateBackup) Declare(t *testing.T, command string) {
	t.Helper()
	recipient, err := os.ReadFile(s.KeyFile + ".pub")
	if err != nil {
		t.Fatal(err)
	}

	declaration, err := json.Marshal(map[string]any{
		"every_minutes": 1440, "keep": 2, "nodes": []string{"n1", "n2", "n3"},
		"command": command, "recipients": strings.Fields(string(recipient)),
	})
	if err != nil {
		t.Fatal(err)
	}
	s.writeDeclaration(t, declaration)
}

// Undeclare removes the backup schedule from each node.
func (s *StateBackup) Undeclare(t *testing.T) {
	t.Helper()
	s.writeDeclaration(t, nil)
}

// writeDeclaration writes a backup schedule to each node's configuration directory. An empty one means that no backups
// are scheduled.
func (s *StateBackup) writeDeclaration(t *testing.T, declaration []byte) {
	t.Helper()
	for _, i := range s.Nodes() {
		// The backup unit reads a second copy, which systemd puts next to the unit's keys.
		for name, data := range map[string][]byte{"backup.json": declaration, "creds/backup.json": declaration, "creds/offsite.json": []byte("{}")} {
			if err := os.WriteFile(filepath.Join(s.Etc(i), name), data, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// RunJob runs a backup job on a node as unibus-backup@.service would. It fails the test unless the exit code is code
// and the output contains wantText. The job's record of the applied configuration is applied.json in WorkDir.
func (s *StateBackup) RunJob(t *testing.T, node int, job string, code int, wantText string) cluster.Result {
	t.Helper()
	r := s.In(t).CLI("backup", "run", "--node", s.Node(node), "--credentials", filepath.Join(s.Etc(node), "creds"),
		"--work-dir", t.TempDir(), "--dir", filepath.Join(s.WorkDir, s.Node(node)), "--applied", filepath.Join(s.WorkDir, "applied.json"), job)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, wantText) {
		t.Fatalf("the job %s on n%d: exit %d, want %d and %q:\n%s%s", job, node, r.Code, code, wantText, r.Stdout, r.Stderr)
	}
	return r
}
