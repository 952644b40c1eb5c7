package main

import (
	"strings"
	"testing"
)

// logs without a room reads the servers' logs. With a room it still shows that room's history.
func TestLogsKeepsItsReleasedMeaning(t *testing.T) {
	for line, want := range map[string]string{
		"logs":                       "cluster logs",
		"logs --since 1h --user bob": "cluster logs",
		"logs --json":                "cluster logs",
		"logs ops":                   "room history",
		"logs --since 1h ops":        "room history",
		"logs --limit 20 ops":        "room history",
		"logs ops --limit=20":        "room history",
		"logs --json ops":            "room history",
		"room logs ops":              "room history",
	} {
		a, out, _ := testApp()
		runCommandLine(t.Context(), a, append(strings.Fields(line), "--help"))
		if !strings.Contains(out.String(), "unibusctl "+want+" ") {
			t.Errorf("%s is not %s:\n%s", line, want, out)
		}
	}
}
