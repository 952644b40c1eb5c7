package userfile

import (
	"os"
	"path/filepath"
	"testing"
)

// Only a file that is itself a mount is written in place.
func TestOverwriteMount(t *testing.T) {
	file := filepath.Join(t.TempDir(), "state")
	if err := os.WriteFile(file, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if is, err := OverwriteMount(file, []byte("new")); is || err != nil {
		t.Errorf("%t, %v", is, err)
	}
	if data, err := os.ReadFile(file); err != nil || string(data) != "old" {
		t.Errorf("%q, %v", data, err)
	}
	if _, err := os.Stat("/proc/self/mountinfo"); err == nil && !isMount("/proc") {
		t.Error("/proc is no mount")
	}
}
