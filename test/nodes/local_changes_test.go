package nodes

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// confirmAfter runs a command line at a terminal, calls meanwhile when it asks, and then answers yes.
func confirmAfter(r *cluster.LocalRunner, line string, meanwhile func()) (code int, output string) {
	r.T.Helper()
	script, err := exec.LookPath("script")
	if err != nil {
		r.T.Skip("the program script is missing")
	}
	var screen cluster.Buffer
	cmd := r.CLICommand(r.Home)
	cmd.Path, cmd.Args = script, []string{"script", "-qefc", cmd.Path + " " + line, "/dev/null"}
	cmd.Stdout = &screen
	keys, err := cmd.StdinPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		r.T.Fatal(err)
	}
	r.T.Cleanup(func() { _ = cmd.Process.Kill() })
	cluster.WaitFor(r.T, 3*time.Minute, "the question of "+line, func() error {
		if !strings.Contains(screen.String(), "[y/N]") {
			return errors.New(screen.String())
		}
		return nil
	})
	if !strings.HasPrefix(screen.String(), "Cluster ") {
		r.T.Errorf("%s does not begin with its cluster:\n%s", line, screen.String())
	}
	meanwhile()
	_, _ = io.WriteString(keys, "y\n") // the exit code tells
	_ = cmd.Wait()
	return cmd.ProcessState.ExitCode(), strings.Join(strings.Fields(screen.String()), " ")
}

func waitForAudit(r *cluster.LocalRunner, details ...string) {
	r.T.Helper()
	for _, detail := range details {
		cluster.WaitFor(r.T, time.Minute, "the audit entry "+detail, func() error {
			if out, _ := runShell(r, "unibusctl audit list --access --json --limit 500"); !strings.Contains(out, detail) {
				return errors.New(out)
			}
			return nil
		})
	}
}

// A command checks the cluster again after its question. It changes nothing if a node has stopped or returned meanwhile.
func TestRepairsLookAgainAfterTheirQuestion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	up := func() { r.CLI(r.Home, 0, "", "local", "up"); r.CLI(r.Home, 0, "", "cluster", "gate") }
	kill := func() { r.CLI(r.Home, 0, "", "local", "node", "kill", "n2") }
	up()
	server := r.Processes()["n3/nats"]
	if code, out := confirmAfter(r, "cluster refill n3 --anyway --timeout 2m", kill); code != 3 || !server.Alive() {
		t.Fatalf("n3 was emptied while n2 was down: exit %d: %s", code, out)
	}
	if code, out := confirmAfter(r, "cluster forget n2", up); code != 1 || !strings.Contains(out, "n2 is running") {
		t.Fatalf("a node was forgotten after its return: exit %d: %s", code, out)
	}
	if code, out := confirmAfter(r, "cluster reload", kill); code != 3 || strings.Contains(out, "reloaded") {
		t.Fatalf("servers were reloaded while n2 was down: exit %d: %s", code, out)
	}
	up()
	if code, out := confirmAfter(r, "cluster refill n3 --anyway", func() {}); code != 0 || server.Alive() {
		t.Fatalf("a refill of a healthy cluster: exit %d: %s", code, out)
	}
	waitForAudit(r, "empty the store of n3")
}

// On one machine, as on three, changes are audited, and no command applies another's edit unasked. No hint asks for ssh.
func TestLocalChangesAreConfirmedAndAudited(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	run := func(code int, line, words string) string {
		t.Helper()
		return r.CLI(r.Home, code, words, strings.Fields(line)...)
	}
	addRow := func(row string) {
		path := filepath.Join(r.Dir, "nodes.env")
		text, err := os.ReadFile(path)
		if err := errors.Join(err, os.WriteFile(path, append(text, row+"\n"...), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{"local up", "account add shop", "account add stats", "account add ci", "account remove ci --yes"} {
		run(0, line, "")
	}
	addRow(`SHARE_1="from=shop to=stats subjects=cards.>"`)
	run(2, "account set stats --streams 300 --quiet", "add the share from account shop to account stats")
	stop := func() { run(0, "local node server n2 stop", "") }
	code, out := confirmAfter(r, "account set stats --streams 300", stop)
	if code != 1 || !strings.Contains(out, "have changed since that plan") {
		t.Fatalf("a node has stopped during the question: exit %d: %s", code, out)
	}
	run(0, "local node server n2 start", "")
	run(0, "cluster gate", "")
	if out := run(0, "share list", ""); strings.Contains(out, "cards") {
		t.Fatalf("a raised limit has opened a share:\n%s", out)
	}
	if code, out := confirmAfter(r, "account set stats --streams 300", func() {}); code != 0 {
		t.Fatalf("a confirmed change: exit %d: %s", code, out)
	}
	run(1, "cluster apply --dry-run", "unibusctl local up")
	run(0, "pki renew --all --yes", "")

	run(0, "local down", "")
	run(0, "account add stopped --keep-access", "")
	addRow("ACCOUNT_9=edited")
	run(0, "local up", "")
	waitForAudit(r, "add account shop", "remove account ci", "raise account stats", "add the share from account shop",
		"replace the certificates of n1", "add account stopped", "add account edited")
}
