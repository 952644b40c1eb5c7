package controls

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// An edit that does not match the source is rejected, never skipped: the control would prove nothing.
func TestApply(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "a.go")
	if err := os.WriteFile(file, []byte("one two two three"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		edits []Edit
		want  string // the new text, or a part of the error
	}{
		{[]Edit{{"a.go", "three", "3"}, {"a.go", "one", "1 one"}, {"a.go", "three", "3"}}, "1 one two two 3"},
		{[]Edit{before("a.go", "one", "zero")}, "zero\none two two three"},
		{[]Edit{{"a.go", "two", "2"}}, "2 times"},
		{[]Edit{{"a.go", "four", "4"}}, "0 times"},
		{[]Edit{{"a.go", "one t", ""}, {"a.go", "e two", ""}}, "the same text"},
		{[]Edit{{"b.go", "one", "1"}}, "no such file"},
	} {
		files, err := Apply(dir, tt.edits)
		if got := files[file]; got != tt.want && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%v: %q, %v; want %q", tt.edits, got, err, tt.want)
		}
	}
}
