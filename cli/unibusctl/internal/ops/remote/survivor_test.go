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

func TestOwnRouteIsAddedOnceAndRemoved(t *testing.T) {
	route := func(address string) string { return `  "nats-route://unibus-route:secret@` + address + "\"\n" }
	const begin, end = "ROUTE_USER: \"unibus-route\"\nROUTES: [\n", "]\n"
	original := begin + route("10.0.0.11:6250") + route("10.0.0.3:6250") + end

	for _, own := range []string{"10.0.0.1:6250", "[fd00::1]:6250"} {
		dir := t.TempDir()
		conf := filepath.Join(dir, "etc/nats/conf.d/secrets.conf")
		writeScratchFile(t, conf, original)
		remembered := filepath.Join(dir, "data-membership/newest.json")
		writeScratchFile(t, remembered, "{}")

		output, err := runOnScratchNode(t, dir, "own_route_add '"+own+"'; own_route_add '"+own+"'; store_state")
		if err != nil || output.Get("routes") != "3" {
			t.Fatalf("%v: %q", err, output)
		}
		assertScratchFile(t, conf, begin+route("10.0.0.11:6250")+route(own)+route("10.0.0.3:6250")+end)
		if _, err := os.Stat(remembered); err == nil {
			t.Error("the membership service still remembers the lost disk")
		}

		if output, err := runOnScratchNode(t, dir, "own_route_remove '"+own+"'; own_route_remove '"+own+"'"); err != nil {
			t.Fatalf("%v: %q", err, output)
		}
		assertScratchFile(t, conf, original)
	}
}

// The route protects only a server's first start.
func TestOwnRouteIsRejectedAfterAStart(t *testing.T) {
	dir := t.TempDir()
	writeScratchFile(t, filepath.Join(dir, "data/jetstream/jetstream/SYS/_js_/_meta_/peers.idx"), "")

	if output, err := runOnScratchNode(t, dir, "own_route_add 10.0.0.1:6250"); err == nil || !strings.Contains(output.Get("fault"), "has started") {
		t.Errorf("%v: %q", err, output)
	}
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
