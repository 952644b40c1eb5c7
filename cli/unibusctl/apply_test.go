package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/term"
)

func writeTestFile(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// The token of a reusable invite is in the output only with --secrets-out -, and goes into no file that others can read.
func TestApplyPrintsFleetTokenOnlyOnRequest(t *testing.T) {
	run := newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.Method == http.MethodGet {
			_, _ = io.WriteString(w, `{"user":{"handle":"root"}}`)
			return
		}
		_, _ = io.WriteString(w, `{"invite":{"id":"1","reusable":{"handles":"web-*"},"token":"ubi_1"}}`)
	})
	file := writeTestFile(t, "access.yaml", "version: 3\ninvites: [{handles: web-*, uses: 2}]\n")
	private, public := writeTestFile(t, "private", "earlier\n"), writeTestFile(t, "public", "")
	if err := os.Chmod(public, 0o644); err != nil {
		t.Fatal(err)
	}
	for flags, want := range map[string]struct {
		code    int
		isShown bool
	}{
		"": {}, "--json": {}, "--secrets-out -": {isShown: true}, "--json --secrets-out -": {isShown: true}, "--json --secrets-out " + private: {},
		"--secrets-out " + public: {code: term.ExitFailed}, "--secrets-out=": {code: term.ExitUsage},
	} {
		code, out, errw := run(append([]string{"apply", file, "--yes"}, strings.Fields(flags)...)...)
		if code != want.code || strings.Contains(out+errw, "ubi_1") != want.isShown {
			t.Errorf("%s: exit %d: %q %q", flags, code, out, errw)
		}
	}
	if got, err := os.ReadFile(private); err != nil || !strings.HasPrefix(string(got), "earlier\n"+`{"invite":{"id":"1","handles":"web-*","token":"ubi_1"`) {
		t.Errorf("the file of secrets: %s, %v", got, err)
	}
}

// For a file that earlier releases read, a pipe gets what they print, and stderr the rest. A file of version 3 gets all on stdout.
func TestApplyKeepsPipedOutputOfOlderFiles(t *testing.T) {
	run := newStaticAPIRunner(t, http.StatusOK, "application/json", `{"user":{"handle":"root"},`+
		`"users":[{"handle":"root","role":"admin","status":"active"},{"handle":"carol","role":"member","status":"active"}]}`)
	const leftAlone = "--prune would:\n* suspend carol\n"
	for _, c := range []struct{ text, stdout, stderr string }{
		{"version: 2\nusers: {root: {role: admin}}", "nothing to change: the state matches the file\n", leftAlone},
		{"version: 3\nusers: {root: {role: admin}}", "nothing to change, but the cluster has more than the file names\n", leftAlone},
		{"version: 2\nusers: {zoe: {}}", "+ invite zoe, member\n", "[widens access] invite zoe, member\n"},
		{"version: 3\nusers: {zoe: {}}", "+ invite zoe, member  [widens access]\n", ""},
	} {
		if code, out, errw := run("apply", writeTestFile(t, "access.yaml", c.text)); code != term.ExitDone || out != c.stdout || !strings.Contains(errw, c.stderr) {
			t.Errorf("%s: exit %d: %q %q", c.text, code, out, errw)
		}
	}
}
