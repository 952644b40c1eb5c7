package term

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// A terminal gets the glossary's words and correct plurals on stderr. A pipe gets the released text.
func TestStderrIsRewordedOnlyForTerminals(t *testing.T) {
	for released, want := range map[string]string{
		"not proven: still waiting for n3":        "not confirmed: still waiting for n3",
		"1 changes are needed":                    "1 change is needed",
		"room ops: 1 messages, 1 files were sent": "room ops: 1 message, 1 file was sent",
		"11 changes are needed, on n1 streams":    "11 changes are needed, on n1 streams",
		"0.1 bytes, 2 of 1,001 files":             "0.1 bytes, 2 of 1,001 files",
	} {
		var terminal, pipe bytes.Buffer
		(&Console{Err: NewTerminalScreen(&terminal, 80)}).Infof("%s", released)
		(&Console{Err: NewScreen(&pipe)}).Infof("%s", released)
		if terminal.String() != want+"\n" || pipe.String() != released+"\n" {
			t.Errorf("%q: the terminal got %q, and the pipe %q", released, &terminal, &pipe)
		}
	}
}

// A progress line measures a name in columns: it never splits a character, and never exceeds the window.
func TestProgressFitsNamesInAnyScript(t *testing.T) {
	for _, name := range []string{"short.txt", strings.Repeat("ä", 20), strings.Repeat("ü", 40), strings.Repeat("日本", 20)} {
		for _, width := range []int{80, 40, 12, 11, 1} {
			line := (&Progress{name: name, width: width}).formatLine(1, 2, time.Second)
			if !utf8.ValidString(line) || displayWidth(line) >= max(width, 1) {
				t.Errorf("%s in %d columns: %q takes %d", name, width, line, displayWidth(line))
			}
			if fits := displayWidth(name) <= 24; width == 80 && strings.HasPrefix(line, name+" ") != fits {
				t.Errorf("%s: %q", name, line)
			}
		}
	}
}

// The line of a check keeps its released words in a pipe, which monitoring systems read.
func TestCheckLineIsRewordedOnlyInATerminal(t *testing.T) {
	var out strings.Builder
	for want, screen := range map[string]Screen{
		"OK: 3 of 3 nodes are ready\n": NewTerminalScreen(&out, 80), "OK: 3 of 3 nodes may serve\n": NewScreen(&out),
	} {
		out.Reset()
		(&Console{Out: screen}).ReportError(new(NewCheckResult(OK, wording.Reworded("OK: %d of 3 nodes are ready", "OK: %d of 3 nodes may serve", 3))))
		if out.String() != want {
			t.Errorf("%q, want %q", &out, want)
		}
	}
}

// An error keeps both wordings and its cause, however it is wrapped.
func TestWrappedErrorKeepsBothWordings(t *testing.T) {
	inner := bus.E(bus.Unavailable, "revoked bob: %w on n3", ErrNotConfirmed)
	err := fmt.Errorf("apply: %w", wording.Textf("after %s", wording.ReleasedCount(1, "step")).Wrap(inner))
	var out strings.Builder
	for want, screen := range map[string]Screen{
		"unibusctl: apply: after 1 step: revoked bob: saved, but not confirmed on n3\n": NewTerminalScreen(&out, 80),
		"unibusctl: apply: after 1 steps: revoked bob: committed, not proven on n3\n":   NewScreen(&out),
	} {
		out.Reset()
		if code := (&Console{Err: screen}).ReportError(err); out.String() != want || code != ExitUnavailable {
			t.Errorf("%q with exit code %d, want %q", &out, code, want)
		}
	}
}

func TestNodePhrasesAreClosed(t *testing.T) {
	if rows := len(nodePhrases) / 2; rows > 4 {
		t.Errorf("nodePhrases has %d rows: correct the message where it is made", rows)
	}
}
