package remote

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// runOnScratchNode runs commands after the node script, with the node's directories inside dir. No unit is active there,
// and a transient unit runs in the foreground.
func runOnScratchNode(t *testing.T, dir, commands string) (ScriptOutput, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-s", dir)
	cmd.Stdin = strings.NewReader(strings.ReplaceAll(nodeScript, "systemd-run", "run_unit") + `
		sync() { :; }
		systemctl() { return 1; }
		run_unit() { while [ "$1" != sh ]; do shift; done; sh -c "sync() { :; }; $3"; }
		base=$1/deploy etc=$1/etc data_dir=$1/data data_copy=$1/copy
		` + commands)
	output, err := cmd.CombinedOutput()
	return strings.Split(string(output), "\n"), err
}

func writeScratchFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func assertScratchFile(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s has %q (%v), want %q", path, got, err, want)
	}
}

func TestOnlyAnEmptyNodeForgetsItsStore(t *testing.T) {
	dir := t.TempDir()
	remembered := filepath.Join(dir, "data-membership/newest.json")
	writeScratchFile(t, remembered, "{}")
	if output, err := runOnScratchNode(t, dir, "forget_store"); err != nil {
		t.Fatalf("%v: %q", err, output)
	}
	if _, err := os.Stat(remembered); err == nil {
		t.Error("the membership service still remembers the lost disk")
	}

	writeScratchFile(t, remembered, "{}")
	writeScratchFile(t, filepath.Join(dir, "data/jetstream/jetstream/SYS/_js_/_meta_/peers.idx"), "")
	if output, err := runOnScratchNode(t, dir, "forget_store"); err == nil || !strings.Contains(output.Get("fault"), "has started") {
		t.Errorf("%v: %q", err, output)
	}
	assertScratchFile(t, remembered, "{}")
}

// After the survivor has been outvoted, the first copy is the only one with the data.
func TestStoreCopyIsNeverOverwritten(t *testing.T) {
	dir := t.TempDir()
	block := filepath.Join(dir, "data/jetstream/1.blk")
	writeScratchFile(t, filepath.Join(dir, "copy.part/leftover"), "")

	for _, content := range []string{"messages", "nothing"} {
		writeScratchFile(t, block, content)
		output, err := runOnScratchNode(t, dir, "survivor_copy; survivor_state")
		if err != nil || output.Get("copied") == "" {
			t.Fatalf("%v: %q", err, output)
		}
		assertScratchFile(t, filepath.Join(dir, "copy/jetstream/1.blk"), "messages")
	}
	if _, err := os.Stat(filepath.Join(dir, "copy/leftover")); err == nil {
		t.Error("the copy has a file of an unfinished one")
	}
}
