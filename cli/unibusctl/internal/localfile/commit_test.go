package localfile

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/bus"
)

// A file that was created concurrently is overwritten only with force.
func TestCommitFileDoesNotOverwrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report.txt")
	place := func(text string, force bool) (string, error) {
		f, err := NewPendingFile(path, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Cleanup()
		if _, err := f.WriteString(text); err != nil {
			t.Fatal(err)
		}
		placed := Commit(f, path, force)
		now, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(now), placed
	}
	for _, tt := range []struct {
		text  string
		force bool
		want  string
		code  bus.Code
	}{{"first", false, "first", ""}, {"second", false, "first", bus.Conflict}, {"third", true, "third", ""}} {
		if now, err := place(tt.text, tt.force); now != tt.want || bus.CodeOf(err) != tt.code {
			t.Errorf("after %s, force %t: %q, %v", tt.text, tt.force, now, err)
		}
	}
}
