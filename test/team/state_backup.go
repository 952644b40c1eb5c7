package team

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// UncopiedMetric is the metric for the age of the oldest access change that isn't in any backup.
const UncopiedMetric = "unibus_backup_uncopied_change_age_seconds"

// StateBackup is a cluster whose nodes run the command line of unibus-backup-state.service.
type StateBackup struct {
	*World
	WorkDir     string            // contains the state directory of each node's unit
	KeyFile     string            // the file of the age identity
	CopyCommand string            // COMMAND of backup-state.env
	UnitEnv     map[string]string // the rest of that file
	UnitProgram string            // the unibusctl that the unit runs; empty: the cluster's
}

// Want runs unibusctl, and fails the test unless the exit code is code and the output contains wantText.
func (s *StateBackup) Want(t *testing.T, code int, wantText string, args ...string) cluster.Result {
	t.Helper()
	r := RetryCommand(func() cluster.Result { return s.In(t).CLI(args...) })
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, wantText) {
		t.Fatalf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, wantText, r.Stdout, r.Stderr)
	}
	return r
}

// RunUnit runs the ExecStart command of unibus-backup-state.service once, as systemd would on the given node.
// copyCommand is the unit's COMMAND setting, which copies the backup off-site.
func (s *StateBackup) RunUnit(t *testing.T, node int, copyCommand string, extraArgs ...string) cluster.Result {
	t.Helper()
	unit := strings.ReplaceAll(cluster.ReadRepositoryFile(t, "deploy/systemd/unibus-backup-state.service"), "\\\n", " ")
	stateDir := filepath.Join(s.WorkDir, "state"+strconv.Itoa(node))
	if err := os.MkdirAll(stateDir, 0o700); err != nil {
		t.Fatal(err)
	}

	// Take the arguments from the unit file, and substitute the variables and paths that systemd would provide.
	expand := strings.NewReplacer("${CREDENTIALS_DIRECTORY}", filepath.Join(s.Etc(node), "creds"), "${STATE_DIRECTORY}", stateDir,
		"${COMMAND}", copyCommand, "/etc/unibus/backup.recipients", s.KeyFile+".pub")
	args := strings.Fields(regexp.MustCompile(`(?m)^ExecStart=/usr/bin/unibusctl (.*)`).FindStringSubmatch(unit)[1])
	for i := range args {
		args[i] = expand.Replace(args[i])
	}

	// The unit has neither the operator's seed nor the admin's identity.
	env := map[string]string{"UNIBUS_OPS_SEED": "", "UNIBUS_IDENTITY": ""}
	maps.Copy(env, s.UnitEnv)
	cmd := s.In(t).CLICommand(env, append(args, extraArgs...)...)
	cmd.Path = cmp.Or(s.UnitProgram, cmd.Path)

	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// RunTimer runs the state backup unit on a node until it succeeds, as its timer would. wantCopy says whether the unit
// is expected to copy a backup off-site, and the test fails otherwise.
func (s *StateBackup) RunTimer(t *testing.T, node int, wantCopy bool) (r cluster.Result) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "the unit to succeed", func() error {
		if r = s.RunUnit(t, node, s.CopyCommand); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})

	if strings.HasPrefix(r.Stdout, "your upload command accepted backup unibus-") != wantCopy {
		t.Fatalf("n%d should copy: %v, and prints %q", node, wantCopy, r.Stdout+r.Stderr)
	}
	return r
}
