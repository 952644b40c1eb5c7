package team

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
)

// CurlBrowser is a browser for pages without forms.
const CurlBrowser = "curl -sLb /dev/null -o /dev/null"

// Newcomer is a new user with an empty home directory, who knows only the public join command.
type Newcomer struct {
	World *World
	Home  string
	Line  []string
}

// NewNewcomer returns a newcomer who has not joined yet.
func (w *World) NewNewcomer(t *testing.T) *Newcomer {
	t.Helper()
	r := w.CLI("invite", "create", "--json") // its command has the fingerprint of the CA
	var made struct{ Join string }
	if err := json.Unmarshal([]byte(r.Stdout), &made); err != nil || r.Code != 0 {
		t.Fatalf("exit %d: %s%s (%v)", r.Code, r.Stdout, r.Stderr, err)
	}
	words := strings.Fields(made.Join)
	return &Newcomer{w, t.TempDir(), append([]string{"join", words[2]}, words[4:]...)}
}

// Env returns the newcomer's environment, with this command as the browser.
func (n *Newcomer) Env(browser string) map[string]string {
	bare := map[string]string{"HOME": n.Home, "XDG_CONFIG_HOME": filepath.Join(n.Home, ".config"), "BROWSER": browser}
	for k := range n.World.CLIEnv("") {
		bare[k] = ""
	}
	return bare
}

// Run runs unibusctl, and expects that exit code and these words.
func (n *Newcomer) Run(t *testing.T, code int, words string, args ...string) string {
	t.Helper()
	r := n.World.CLIEnvironment(n.Env(CurlBrowser), nil, args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Fatalf("%v: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

// Join is Run for the join command, with further arguments.
func (n *Newcomer) Join(t *testing.T, code int, words string, args ...string) string {
	t.Helper()
	return n.Run(t, code, words, append(n.Line[:len(n.Line):len(n.Line)], args...)...)
}
