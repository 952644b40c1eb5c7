package remote

import (
	"os"
	"path/filepath"
	"testing"
)

// A refill that is interrupted and repeated overwrites no store, until the comparison has passed.
func TestEmptyKeepsEveryOldStore(t *testing.T) {
	dir := t.TempDir()
	storeDir := filepath.Join(dir, "data/jetstream")
	writeScratchFile(t, filepath.Join(dir, "etc/nats/node.conf"), `JETSTREAM_DIR: "`+storeDir+"\"\n")
	writeScratchFile(t, filepath.Join(storeDir, RetiredStoreName, "first"), "")
	writeScratchFile(t, filepath.Join(storeDir, "jetstream", "second"), "")

	output, err := runOnScratchNode(t, dir, "systemctl() { :; }; report() { :; }; digest() { :; }; empty; store_usage")
	if err != nil || output.Get("kept") == "" {
		t.Fatalf("%v: %q", err, output)
	}
	if kept, _ := filepath.Glob(filepath.Join(storeDir, OldStoresName, "*", "*")); len(kept) != 2 {
		t.Errorf("of two old stores, %v are kept", kept)
	}

	writeScratchFile(t, filepath.Join(storeDir, "jetstream", "new"), "")
	output, err = runOnScratchNode(t, dir, "delete_old_stores; store_usage")
	if left, _ := os.ReadDir(storeDir); err != nil || output.Get("kept") != "" || len(left) != 1 || left[0].Name() != "jetstream" {
		t.Errorf("%v: %q, and %v are left", err, output, left)
	}
}

// A node of rc.8 doesn't know the command, which is neither a failure nor a verified store.
func TestEarlierReleaseIsUnchecked(t *testing.T) {
	output, err := runOnScratchNode(t, t.TempDir(), "runuser() { echo usage; return 64; }; store_verify 0")
	if err != nil || output.Get("done") != "true" || output.Get("unchecked") == "" {
		t.Errorf("%v: %q", err, output)
	}
	if output, err := runOnScratchNode(t, t.TempDir(), "runuser() { return 74; }; store_verify 0"); err == nil {
		t.Errorf("a failure is ignored: %q", output)
	}
}
