package team

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
)

// CurlBrowser is a command that stands in for a web browser, for pages without forms.
const CurlBrowser = "curl -sLb /dev/null -o /dev/null"

// Newcomer is a new user with an empty home directory, who knows only the public join command.
type Newcomer struct {
	World *World
	Home  string
	Line  []string // the arguments of the public join command
}

// NewNewcomer returns a user who has an empty home directory, and hasn't joined the cluster yet.
func (w *World) NewNewcomer(t *testing.T) *Newcomer {
	t.Helper()

	// Create an invite only to get its join command, which includes the CA's fingerprint.
	r := w.CLI("invite", "create", "--json")
	var invite struct{ Join string }
	if err := json.Unmarshal([]byte(r.Stdout), &invite); err != nil || r.Code != 0 {
		t.Fatalf("exit %d: %s%s (%v)", r.Code, r.Stdout, r.Stderr, err)
	}

	// The command is "unibusctl join URL TOKEN FLAGS...". Drop the binary's name and the invite token.
	words := strings.Fields(invite.Join)
	return &Newcomer{w, t.TempDir(), append([]string{"join", words[2]}, words[4:]...)}
}

// Env returns the newcomer's environment, with browser as the command that opens URLs. It clears the variables that
// would point unibusctl at the cluster.
func (n *Newcomer) Env(browser string) map[string]string {
	env := map[string]string{"HOME": n.Home, "XDG_CONFIG_HOME": filepath.Join(n.Home, ".config"), "BROWSER": browser}
	for k := range n.World.CLIEnv("") {
		env[k] = ""
	}
	return env
}

// Run runs unibusctl as the newcomer, and returns its output. It fails the test unless the exit code is code and the
// output contains wantText.
func (n *Newcomer) Run(t *testing.T, code int, wantText string, args ...string) string {
	t.Helper()
	r := n.World.CLIEnvironment(n.Env(CurlBrowser), nil, args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, wantText) {
		t.Fatalf("%v: exit %d, want %d and %q:\n%s%s", args, r.Code, code, wantText, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

// Join is Run for the join command, with further arguments.
func (n *Newcomer) Join(t *testing.T, code int, wantText string, args ...string) string {
	t.Helper()
	return n.Run(t, code, wantText, append(n.Line[:len(n.Line):len(n.Line)], args...)...)
}
