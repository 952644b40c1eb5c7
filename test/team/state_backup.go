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

// UncopiedMetric is the age of the oldest change of access that no backup has.
const UncopiedMetric = "unibus_backup_uncopied_change_age_seconds"

// StateBackup is a cluster whose nodes run the command line of unibus-backup-state.service.
type StateBackup struct {
	*World
	WorkDir     string            // has the state directory of each node's unit
	KeyFile     string            // the file of the age identity
	CopyCommand string            // COMMAND of backup-state.env
	UnitEnv     map[string]string // the rest of that file
	UnitProgram string            // unibusctl of the unit; empty: that of the cluster
}

// Want runs unibusctl, and expects an exit code and some words.
func (s *StateBackup) Want(t *testing.T, code int, words string, args ...string) cluster.Result {
	t.Helper()
	r := RetryCommand(func() cluster.Result { return s.In(t).CLI(args...) })
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Fatalf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// RunUnit runs ExecStart= of the unit as systemd would on a node, without the ops seed.
func (s *StateBackup) RunUnit(t *testing.T, node int, command string, more ...string) cluster.Result {
	t.Helper()
	unit := strings.ReplaceAll(cluster.ReadRepositoryFile(t, "deploy/systemd/unibus-backup-state.service"), "\\\n", " ")
	state := filepath.Join(s.WorkDir, "state"+strconv.Itoa(node))
	if err := os.MkdirAll(state, 0o700); err != nil {
		t.Fatal(err)
	}
	expand := strings.NewReplacer("${CREDENTIALS_DIRECTORY}", filepath.Join(s.Etc(node), "creds"), "${STATE_DIRECTORY}", state,
		"${COMMAND}", command, "/etc/unibus/backup.recipients", s.KeyFile+".pub")
	args := strings.Fields(regexp.MustCompile(`(?m)^ExecStart=/usr/bin/unibusctl (.*)`).FindStringSubmatch(unit)[1])
	for i := range args {
		args[i] = expand.Replace(args[i])
	}
	env := map[string]string{"UNIBUS_OPS_SEED": "", "UNIBUS_IDENTITY": ""}
	maps.Copy(env, s.UnitEnv)
	cmd := s.In(t).CLICommand(env, append(args, more...)...)
	cmd.Path = cmp.Or(s.UnitProgram, cmd.Path)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// RunTimer runs the unit until it succeeds, as the timer does, and expects that it copies or not.
func (s *StateBackup) RunTimer(t *testing.T, node int, copies bool) (r cluster.Result) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "the unit to succeed", func() error {
		if r = s.RunUnit(t, node, s.CopyCommand); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
	if strings.HasPrefix(r.Stdout, "copied unibus-") != copies {
		t.Fatalf("n%d should copy: %v, and prints %q", node, copies, r.Stdout+r.Stderr)
	}
	return r
}
