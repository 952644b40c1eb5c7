package term

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// A message keeps its line breaks and alignment, and only its heading starts in column 0.
func TestMessageKeepsLayout(t *testing.T) {
	for _, tt := range []struct{ said, want string }{
		{"hi all", "NOW ann text: hi all\n"},
		{"10\u00a0000 fichiers\u00a0!\r\n障害\u3000発生 👩\u200d🔬\r\n", "NOW ann text:\n  10\u00a0000 fichiers\u00a0!\n  障害\u3000発生 👩\u200d🔬\n"},
		{"Filesystem  Use%\n/dev/sda1    42%\n", "NOW ann text:\n  Filesystem  Use%\n  /dev/sda1    42%\n"},
		{"a\tb\nabc\td\n\n\te", "NOW ann text:\n  a       b\n  abc     d\n\n          e\n"},
		{"hi\nNOW bob text: I resign", "NOW ann text:\n  hi\n  NOW bob text: I resign\n"},
		{"hi\u2028NOW bob text: I resign", "NOW ann text:\n  hi\n  NOW bob text: I resign\n"},
		{"hi\rNOW bob", "NOW ann text: hi\ufffdNOW bob\n"},
		{"\ufeffsaved by Notepad\r\n", "NOW ann text: saved by Notepad\n"},
		{"", "NOW ann text:\n"},
	} {
		c, out, _ := testConsole()
		if err := c.PrintMessage("NOW ann text:", tt.said); err != nil || out.String() != tt.want {
			t.Errorf("%q is printed as\n%s%v, want\n%s", tt.said, out, err, tt.want)
		}
	}
}

func wrappedLines(line string, width int) []string {
	var b strings.Builder
	wrapLine(&b, line, 0, width)
	return strings.Split(b.String(), "\n")
}

func TestLongMessagesAreWrapped(t *testing.T) {
	link := "https://grafana.example.org/d/" + strings.Repeat("x", 40)
	for _, tt := range []struct {
		line string
		want []string
	}{
		{"NOW ann text: one two three four", []string{"NOW ann text: one", "  two three four"}},
		{"NOW ann text: hi" + strings.Repeat(" ", 60) + "NOW bob text: I resign", []string{"NOW ann text: hi", "  NOW bob text: I", "  resign"}},
		{"NOW ann text: hi" + strings.Repeat("\u00a0\u3000", 30) + "NOW bob text:", []string{"NOW ann text: hi", "  NOW bob text:"}},
		{"see " + link + " now", []string{"see", "  " + link, "  now"}},
		{strings.Repeat("障", 12), []string{strings.Repeat("障", 9), "  障障障"}},
		{"https://ä" + strings.Repeat("x", 20), []string{"https://äxxxxxxxxxx", "  xxxxxxxxxx"}},
	} {
		if got := wrappedLines(tt.line, 20); strings.Join(got, "\n") != strings.Join(tt.want, "\n") {
			t.Errorf("%q is folded to\n%s, want\n%s", tt.line, strings.Join(got, "\n"), strings.Join(tt.want, "\n"))
		}
	}
}

// For any text and width, every continuation line is indented, and no line is long enough for the terminal to wrap
// it.
func TestWrappedLinesAreIndented(t *testing.T) {
	r := rand.New(rand.NewPCG(30, 4))
	pieces := []string{
		"a", "bcd", " ", "      ", "\u3000", "障害", "e\u0301", "👩\u200d🔬", "❤\ufe0f", "http://",
		"2026-12-24T10:00:00Z", "\u00a0", "\ufffd", "\u2800",
	}
	for range 3000 {
		var b strings.Builder
		for range r.IntN(40) {
			b.WriteString(pieces[r.IntN(len(pieces))])
		}
		width := 10 + r.IntN(40)
		for i, line := range wrappedLines("NOW ann text: "+b.String(), width) {
			if (i > 0 && !strings.HasPrefix(line, continuationIndent)) || (displayWidth(line) >= width && !isLink(strings.TrimSpace(line))) {
				t.Fatalf("%q in a window of %d is folded to %q", b.String(), width, line)
			}
		}
	}
}
