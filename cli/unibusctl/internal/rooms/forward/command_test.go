package forward

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/term"
)

// A failure shows the end of both outputs on stderr, says how much is left out, and prints nothing on stdout.
func TestFailureShowsEndOfOutput(t *testing.T) {
	f, stdout, m := newTestForwarder(t, `echo step 1; seq 30000 >&2; echo "the real error" >&2; exit 65`)
	stderr := &bytes.Buffer{}
	f.Console.(*term.Console).Err = term.NewScreen(stderr)
	err := f.RunOnce(t.Context(), m, "alice")
	if err == nil || err.Error() != "exit status 65: the real error" {
		t.Fatalf("the error is %v", err)
	}
	f.PrintFailureOutput("job 7", err)
	lines := strings.Split(strings.TrimSpace(stderr.String()), "\n")
	want := "job 7 stdout: step 1|job 7 stderr: [168780 earlier bytes are left out]|job 7 stderr: 29982"
	if len(lines) != 22 || strings.Join(lines[:3], "|") != want || lines[21] != "job 7 stderr: the real error" || stdout.Len() > 0 {
		t.Errorf("stdout has %.100q, and stderr %.1000q", stdout, lines)
	}
}

// Output that is cut is reported, even with --quiet, and output that fits is not.
func TestCutOutputIsReported(t *testing.T) {
	for size, want := range map[string]string{
		"65536": "", "65540": "WARNING: the command's stdout was truncated at 64 KiB (4 bytes omitted); redirect it to a file to keep all of it\n",
	} {
		f, out, m := newTestForwarder(t, "head -c "+size+" /dev/zero | tr '\\0' x")
		f.Invoked().Quiet = true
		err := f.RunOnce(t.Context(), m, "alice")
		if rest, ok := strings.CutPrefix(out.String(), strings.Repeat("x", 65536)); err != nil || !ok || rest != want {
			t.Errorf("%s bytes: %v: %.200q", size, err, rest)
		}
	}
	f, out, m := newTestForwarder(t, "seq 30000 >&2")
	err := f.RunOnce(t.Context(), m, "alice")
	if got := out.String(); err != nil || !strings.HasPrefix(got, "[103362 earlier bytes are left out]\n19079\n") || !strings.HasSuffix(got, "\n30000\n") {
		t.Errorf("%v: %.100q", err, got)
	}
}

func TestLeftoverIsReported(t *testing.T) {
	t.Parallel()
	f, out, m := newTestForwarder(t, `(while test -d "$DIR"; do sleep 0.1; done) &`)
	f.Environ = append(f.Environ, "DIR="+t.TempDir())
	if err := f.RunOnce(t.Context(), m, "alice"); err != nil || !strings.Contains(out.String(), "WARNING: the command has left a process running") {
		t.Errorf("%v: %q", err, out)
	}
}

// A response is the exact output, also of a command that fails, or an error if it is too large.
func TestOutputIsWholeOrRefused(t *testing.T) {
	f, _, m := newTestForwarder(t, `printf 'a\033b'; exit 3`)
	if got, err := f.Output(t.Context(), m, "alice", 3); string(got) != "a\033b" || err == nil || errors.Is(err, ErrOutputTooLarge) {
		t.Errorf("%v: %q", err, got)
	}
	if got, err := f.Output(t.Context(), m, "alice", 2); got != nil || !errors.Is(err, ErrOutputTooLarge) {
		t.Errorf("%v: %q", err, got)
	}
}
