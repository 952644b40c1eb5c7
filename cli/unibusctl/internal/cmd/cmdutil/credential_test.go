package cmdutil

import (
	"slices"
	"strings"
	"testing"
)

// The command of --exec inherits a credential or a profile, but not the name of a pipe that has been read.
func TestCommandsInheritNoSpentCredential(t *testing.T) {
	for line, want := range map[string]string{
		"UNIBUS_CREDENTIAL=ubc_abc":  "UNIBUS_CREDENTIAL=ubc_abc",
		"UNIBUS_PROFILE=./bot":       "UNIBUS_PROFILE=./bot",
		"UNIBUS_PROFILE=/dev/stdin":  "UNIBUS_CREDENTIAL=",
		"UNIBUS_PROFILE=/dev/fd/63":  "UNIBUS_CREDENTIAL=",
		"UNIBUS_CREDENTIAL=-":        "UNIBUS_CREDENTIAL=",
		"UNIBUS_IDENTITY=/dev/fd/63": "UNIBUS_IDENTITY=/dev/fd/63",
	} {
		t.Run(line, func(t *testing.T) {
			name, value, _ := strings.Cut(line, "=")
			t.Setenv(name, value)
			if got := CommandEnviron(); !slices.Contains(got, want) || (line != want && slices.Contains(got, line)) {
				t.Errorf("the command does not get only %s", want)
			}
		})
	}
}
