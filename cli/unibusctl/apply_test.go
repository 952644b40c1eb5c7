package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/control/record"
)

func writeTestFile(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// newApplyRunner is like newAPIRunner, for an API whose preview of a plan finds that no step has an effect.
func newApplyRunner(t *testing.T, api http.HandlerFunc) func(args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/access/preview" {
			api(w, r)
			return
		}
		var plan struct{ Changes []json.RawMessage }
		_ = json.NewDecoder(r.Body).Decode(&plan)
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(bus.PlanPreview{Changes: make([]bus.ChangePreview, len(plan.Changes))})
	})
}

// The token of a reusable invite is in the output only with --secrets-out -, and is never written to a file that
// other users can read.
func TestApplyPrintsFleetTokenOnlyOnRequest(t *testing.T) {
	var invites atomic.Value
	run := newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.Method == http.MethodGet {
			_, _ = fmt.Fprintf(w, `{"user":{"handle":"root"},"invites":[%s]}`, invites.Load())
			return
		}
		invites.Store(`{"id":"1","status":"open","expires_at":"2999-01-01T00:00:00Z","reusable":{"handles":"web-*","max_uses":2}}`)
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
		"--secrets-out " + public: {code: clierr.ExitFailed}, "--secrets-out=": {code: clierr.ExitUsage},
	} {
		invites.Store("")
		code, out, errw := run(append([]string{"apply", file, "--yes"}, strings.Fields(flags)...)...)
		if code != want.code || strings.Contains(out+errw, "ubi_1") != want.isShown {
			t.Errorf("%s: exit %d: %q %q", flags, code, out, errw)
		}
	}
	if got, err := os.ReadFile(private); err != nil || !strings.HasPrefix(string(got), "earlier\n"+`{"invite":{"id":"1","handles":"web-*","token":"ubi_1"`) {
		t.Errorf("the file of secrets: %s, %v", got, err)
	}
}

// For a file of version 1 or 2, a pipe gets only the list of changes, and stderr the rest. A file of
// version 3 gets all on stdout.
func TestApplyKeepsPipedOutputOfOlderFiles(t *testing.T) {
	run := newStaticAPIRunner(t, http.StatusOK, "application/json", `{"user":{"handle":"root"},`+
		`"users":[{"handle":"root","role":"admin","status":"active"},{"handle":"carol","role":"member","status":"active"}]}`)
	const leftAlone = "--prune would:\n* suspend carol\n"
	for _, c := range []struct{ text, stdout, stderr string }{
		{"version: 2\nusers: {root: {role: admin}}", "nothing to change, but the cluster has more than the file names\n", leftAlone},
		{"version: 3\nusers: {root: {role: admin}}", "nothing to change, but the cluster has more than the file names\n", leftAlone},
		{"version: 2\nusers: {zoe: {}}", "+ invite zoe as member\n", "[widens access] invite zoe as member\n"},
		{"version: 3\nusers: {zoe: {}}", "+ invite zoe as member  [widens access]\n", ""},
	} {
		if code, out, errw := run("apply", writeTestFile(t, "access.yaml", c.text)); code != clierr.ExitDone || out != c.stdout || !strings.Contains(errw, c.stderr) {
			t.Errorf("%s: exit %d: %q %q", c.text, code, out, errw)
		}
	}
}

// A run whose change somebody undoes at once does not exit with 0, and does not repeat the change.
func TestApplyComparesOnceMore(t *testing.T) {
	file := writeTestFile(t, "access.yaml", "version: 2\nusers: {bob: {budget: 2}}\n")
	key := record.RandomPublicKey()
	for budget, want := range map[int]int{2: clierr.ExitDone, 3: clierr.ExitFailed} {
		var changes atomic.Int32
		run := newApplyRunner(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if r.Method != http.MethodGet {
				changes.Add(1)
			}
			_, _ = fmt.Fprintf(w, `{"verified":true,"user":{"handle":"root"},"users":[{"handle":"bob","sign_pub":%q,"role":"member","status":"active","budget":%d}]}`,
				key.Hex(), budget*int(changes.Load()))
		})
		code, out, errw := run("apply", file, "--yes")
		if isReported := strings.Contains(errw, "somebody else changed the cluster during apply"); code != want || changes.Load() != 1 || isReported != (code != 0) {
			t.Errorf("budget %d: exit %d after %d changes: %q %q", budget, code, changes.Load(), out, errw)
		}
	}
}

// If two runs each create an invite for the same person, the run that created the later invite withdraws it.
func TestApplyLeavesOneInvite(t *testing.T) {
	file := writeTestFile(t, "access.yaml", "users: {zoe: {}}\n")
	const invite = `{"id":"%s","handle":"zoe","status":"open","role":"member","expires_at":"2999-01-01T00:00:00Z","revision":%d,"token":"ubi_1"}`
	own := fmt.Sprintf(invite, "own", 5)
	for revision, want := range map[int]string{4: "/v1/invites/own", 6: ""} {
		var isCreated atomic.Bool
		withdrawn := make(chan string, 1)
		run := newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			switch {
			case r.Method == http.MethodPost:
				isCreated.Store(true)
			case r.Method == http.MethodDelete:
				withdrawn <- r.URL.Path
			case isCreated.Load():
				_, _ = fmt.Fprintf(w, `{"user":{"handle":"root"},"invites":[%s,`+invite+`]}`, own, "other", revision)
				return
			}
			_, _ = fmt.Fprintf(w, `{"user":{"handle":"root"},"invite":%s}`, own)
		})
		code, out, errw := run("apply", file, "--yes", "--json", "--secrets-out=-")
		close(withdrawn)
		staysOpen := want == ""
		if got := <-withdrawn; got != want || (code == clierr.ExitDone) != staysOpen || strings.Contains(out, "ubi_1") != staysOpen {
			t.Errorf("the other has revision %d: withdrawn %q, exit %d: %q %q", revision, got, code, out, errw)
		}
	}
}
