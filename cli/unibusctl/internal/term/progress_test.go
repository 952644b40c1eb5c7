package term

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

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
