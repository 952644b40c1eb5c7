package access

import (
	"bytes"
	"testing"

	"unibus.internal/cli/unibusctl/internal/term"
)

// A terminal shows steps in the glossary's words. A pipe and the JSON output keep the released text.
func TestStepsAreRewordedOnlyForTerminals(t *testing.T) {
	for released, want := range map[string]string{
		"make bob a admin":                            "make bob an admin",
		"make bob a member":                           "make bob a member",
		"make bob writer of room ops":                 "make bob writer of room ops",
		"make room ops, owned by ann":                 "create room ops, owned by ann",
		"end the access of bob: never":                "remove the expiry of bob",
		"let nobody in by a company account any more": "disable single sign-on",
	} {
		var terminal, pipe bytes.Buffer
		for _, out := range []term.Screen{term.NewTerminalScreen(&terminal, 80), term.NewScreen(&pipe)} {
			r := applier{Console: &term.Console{Out: out}}
			if err := r.recordStep(Step{Description: released}); err != nil || r.result.Steps[0].What != released {
				t.Errorf("%q: recorded %+v, %v", released, r.result.Steps, err)
			}
		}
		if terminal.String() != "+ "+want+"\n" || pipe.String() != "+ "+released+"\n" {
			t.Errorf("%q: the terminal got %q, and the pipe %q", released, &terminal, &pipe)
		}
	}
}
