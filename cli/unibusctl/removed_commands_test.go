package main

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/clierr"
)

// outputOf runs a command line, and returns what it prints on stdout and stderr.
func outputOf(t *testing.T, args ...string) string {
	t.Helper()
	a, out, errw := testApp()
	runCommandLine(t.Context(), a, args)
	return out.String() + errw.String()
}

// A script that still uses a removed spelling must fail, and never reach another command through an alias.
func TestRemovedSpellingsAreUsageErrors(t *testing.T) {
	for _, line := range []string{
		"room admit ops bob", "room refuse ops bob", "room hide ops 7", "room forwards", "room call alerts",
		"room ack alerts 7", "ack ops 7", "user invite --handle bob", "user invite bob", "identity convert UA",
		"local account add shop", "local share add shop stats --service prices.*",
		"user set bob --budget 2", "user set bob --no-account", "--kv-replicas 3 version",
	} {
		a, out, errw := testApp()
		code := runCommandLine(t.Context(), a, strings.Fields(line))
		if code != clierr.ExitUsage || out.Len() > 0 || parseErrorFor(strings.Fields(line), false) == "" {
			t.Errorf("%s: exit %d: %s%s", line, code, out, errw)
		}
	}
}

// The runbook for under-replicated streams and the upgrade guide need these commands.
func TestClusterHelpListsReplicasAndConvert(t *testing.T) {
	help := outputOf(t, "cluster", "--help")
	for _, name := range []string{"replicas", "convert"} {
		if !regexp.MustCompile(`(?m)^ +` + name + `  `).MatchString(help) {
			t.Errorf("%s is missing from:\n%s", name, help)
		}
	}
}
