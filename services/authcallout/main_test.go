package main

import (
	"strings"
	"testing"
)

func TestMisspeltVariableIsLogged(t *testing.T) {
	var logs strings.Builder
	run(t.Context(), nil, func(string) string { return "" }, []string{"UNIBUS_USER_TLL=1h", "UNIBUS_MONITOR_URL=x"}, &logs)
	if got := logs.String(); strings.Count(got, "level=WARN") != 1 || !strings.Contains(got, "did you mean UNIBUS_USER_TTL?") {
		t.Error(got)
	}
}
