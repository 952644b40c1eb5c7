package ui

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// wantOutput checks a command's exit code, and that its output contains each text, ignoring line breaks and alignment.
// A text that starts with ! must be absent.
func wantOutput(t *testing.T, line string, r cluster.Result, code int, texts []string) {
	t.Helper()
	t.Logf("$ unibusctl %s\n%s", line, bus.RedactSecrets(r.Stdout+r.Stderr))
	if r.Code != code {
		t.Errorf("exit code %d, want %d", r.Code, code)
	}
	output := strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
	for _, want := range texts {
		if text, isUnwanted := strings.CutPrefix(want, "!"); strings.Contains(output, text) == isUnwanted {
			t.Errorf("the output doesn't match %q", want)
		}
	}
}

// wantAtTerminal runs unibusctl in a pseudo-terminal, types answer, and checks the result as wantOutput does.
func (u *uiSuite) wantAtTerminal(t *testing.T, p *team.Person, line, answer string, code int, texts ...string) {
	t.Helper()
	script, err := exec.LookPath("script")
	if err != nil {
		t.Skip("script (util-linux) is not installed")
	}
	cmd := u.CLICommand(map[string]string{"UNIBUS_IDENTITY": p.SeedFile(t), "SHELL": "/bin/sh"})
	cmd.Path, cmd.Args = script, []string{script, "-qec", "stty cols 80; " + bus.Command("%s ", cmd.Path) + line, "/dev/null"}
	if answer != "" {
		cmd.Stdin = strings.NewReader(answer + "\n")
	}
	screen, _ := cmd.Output() // the exit code is checked below
	wantOutput(t, line, cluster.Result{Stdout: string(screen), Code: cmd.ProcessState.ExitCode()}, code, texts)
}

func (u *uiSuite) checkTokenPrompts(t *testing.T) {
	const create, noQuestion = "token create --account shop ", "![y/N]"
	var id string
	for _, name := range []string{"new-pod", "old-pod"} {
		token := strings.TrimSpace(u.runAs(t, u.alice, strings.Fields(create+"payroll")...))
		nc, err := nats.Connect(u.NATSURL(1), nats.RootCAs(u.CA()), nats.Token(token), nats.Name(name), nats.NoReconnect(), nats.Timeout(cluster.Patience))
		noFailure(t, err)
		t.Cleanup(nc.Close)
		id, _ = bus.LoginTokenID(token)
	}
	u.wantAtTerminal(t, u.alice, create+"payrol", "n", 1, "Did you mean payroll?")
	u.wantAtTerminal(t, u.alice, create+"payrol", "y", 0, "Did you mean payroll?", "Created token")
	u.wantAtTerminal(t, u.alice, create+"pyaroll >/dev/null", "n", 1, "Did you mean payroll?")
	for _, rest := range []string{"payroll", "payroll2", "payrolls --yes"} {
		u.wantAtTerminal(t, u.alice, create+rest, "", 0, noQuestion)
	}
	u.wantPiped(t, u.alice, create+"paytoll", 0, noQuestion)

	u.wantPiped(t, u.alice, "token revoke "+id, 2, "needs --yes", "!payroll")
	u.wantAtTerminal(t, u.alice, "token revoke "+id, "y", 0, "of payroll permanently?", "2 open connections", "will close 1", "old-pod", "!new-pod")
	own, _ := bus.LoginTokenID(strings.TrimSpace(u.runAs(t, u.bob, strings.Fields(create)...)))
	u.wantAtTerminal(t, u.bob, "token revoke "+own, "y", 0, "of bob permanently?", "Couldn't check") // members can't list connections
}

func (u *uiSuite) checkHookSecrets(t *testing.T) {
	u.runAs(t, u.alice, "room", "create", "ops", "--durable")
	out := filepath.Join(t.TempDir(), "hook")
	for _, verb := range []string{"create", "renew"} {
		u.wantAtTerminal(t, u.alice, "hook "+verb+" ops backup --out "+out, "", 0, "Saved the secret", "@"+out+".auth", "!ubh_")
	}
	if secret, err := os.ReadFile(out + ".token"); err != nil || !strings.HasPrefix(string(secret), "ubh_") {
		t.Errorf("the file has no secret: %v", err)
	}
	u.wantPiped(t, u.alice, "hook create ops piped --out "+out+"2", 0, "@"+out+"2.auth", "!ubh_")
	u.wantAtTerminal(t, u.alice, "hook create ops shown", "", 0, "/hooks/ubh_")
}
