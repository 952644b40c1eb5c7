package main

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/nodes/nodestest"
	"unibus.internal/cli/unibusctl/internal/term"
)

// status and cluster check give the verdicts of the table. The test of this name in package ui does that for the web UI.
func TestOneVerdict(t *testing.T) {
	headlines := map[string]int{"OK": 0, "WARNING": 1, "DEGRADED": 1, "CRITICAL": 2, "DOWN": 2, "UNKNOWN": 3}
	nodestest.Run(t, func(t *testing.T, c nodestest.Case) {
		env := map[string]string{"UNIBUS_API_URL": strings.Join(c.Reach.API, ","), "UNIBUS_CA": c.Reach.CA, "UNIBUS_IDENTITY": c.SeedFile}
		env["UNIBUS_TIMEOUT"] = c.Reach.Timeout.String()
		run := func(a *cmdutil.App, want int, args ...string) {
			a.Env, a.Clock, a.Rand = func(name string) string { return env[name] }, time.Now, rand.Reader
			if code := runCommandLine(t.Context(), a, args); code != want {
				t.Errorf("%s exits with %d, want %d", args, code, want)
			}
		}

		a, screen := cmdtest.NewTerminalApp()
		a.Err = term.NewScreen(io.Discard)
		run(a, c.StatusCode, "status")
		shown := strings.Join(strings.Fields(screen.String()), " ")
		word, _, _ := strings.Cut(shown, ":")
		if code, isKnown := headlines[word]; !isKnown || code != c.CheckCode || !strings.Contains(shown, c.Words) {
			t.Errorf("status lacks severity %d or %q:\n%s", c.CheckCode, c.Words, screen)
		}

		a, out, _ := testApp()
		run(a, c.CheckCode, "cluster", "check", "--json")
		var doc struct {
			Line    string
			Verdict nodes.Verdict
		}
		if err := json.Unmarshal(out.Bytes(), &doc); err != nil || doc.Verdict.State != c.State || !strings.Contains(doc.Line, c.Words) {
			t.Errorf("cluster check lacks %s or %q: %+v, %v", c.State, c.Words, doc, err)
		}

		a, _, _ = testApp()
		switch isCopying := len(doc.Verdict.ProblemsOf(nodes.ProblemCopying)) > 0; {
		case isCopying && len(c.Reach.API) > 1: // it waits only for the nodes that it asks
			run(a, 3, "cluster", "wait", "--timeout", "1s")
		case c.StatusCode == 0: // no warning holds it
			run(a, 0, "cluster", "wait")
		}
	})
}
