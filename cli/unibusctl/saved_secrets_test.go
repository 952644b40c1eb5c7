package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/control/record"
)

// A webhook's secrets are in the files that --out names, and not in the output.
func TestSavedHookSecretIsNotPrinted(t *testing.T) {
	const secret = "ubh_2"
	signingSecret := record.HookSigningKey(secret)
	for _, isSigned := range []string{"false", "true"} {
		run := newStaticAPIRunner(t, http.StatusOK, "application/json",
			`{"hook":{"room":"alerts","name":"disk","signed":`+isSigned+`},"secret":"`+secret+`","change":{"verified":true}}`)
		for _, line := range []string{"create", "create --json", "renew", "renew --json"} {
			file := filepath.Join(t.TempDir(), "hook")
			code, out, errw := run(append(strings.Fields("hook "+line), "alerts", "disk", "--out", file)...)
			if code != clierr.ExitDone || !strings.Contains(out, "/hooks") || strings.Contains(out+errw, secret) || strings.Contains(out+errw, signingSecret) {
				t.Errorf("%s, signed: %s: exit %d: %q %q", line, isSigned, code, out, errw)
			}
			if saved, _ := os.ReadFile(file + ".signing"); (string(saved) == signingSecret+"\n") != (isSigned == "true") {
				t.Errorf("%s, signed: %s: the saved signing secret is %q", line, isSigned, saved)
			}
		}
	}
}

// Without a terminal or --secrets-out, apply changes nothing if a step would print a secret. It can still show the plan.
func TestApplyPrintsNoSecretIntoALog(t *testing.T) {
	var changes atomic.Int32
	run := newApplyRunner(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.Method != http.MethodGet {
			changes.Add(1)
		}
		_, _ = io.WriteString(w, `{"user":{"handle":"root"},"users":[{"handle":"dave","role":"member","status":"active"}],`+
			`"rooms":[{"room":"alerts","status":"active","durable":true}]}`)
	})
	for _, text := range []string{
		"users: {dave: {status: revoked}, zoe: {}}",
		"users: {dave: {status: revoked}}\nrooms: {alerts: {durable: true, hooks: {backup: {}}}}",
	} {
		file := writeTestFile(t, "access.yaml", text)
		for _, format := range []string{"--json=false", "--json"} {
			code, out, errw := run("apply", file, "--prune=1", "--yes", format)
			if code != clierr.ExitFailed || changes.Load() > 0 || !strings.Contains(errw, "--secrets-out FILE") {
				t.Errorf("%s: exit %d after %d changes: %q %q", text, code, changes.Load(), out, errw)
			}
		}
		if code, out, errw := run("apply", file, "--prune=1"); code != clierr.ExitDone {
			t.Errorf("%s: the plan: exit %d: %q %q", text, code, out, errw)
		}
	}
}
