package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A DNS name can come to point at a different machine. That machine must not be changed: it may be the last one with
// correct data.
func TestRollbackRefusesWrongMachine(t *testing.T) {
	o, dir := setupThreeNodes(t)
	for _, name := range []string{"n1", "n2", "n3"} {
		is := map[string]string{"n1": "n1", "n2": "n1", "n3": "n3"}[name]
		if err := os.WriteFile(filepath.Join(dir, name, "node.env"), []byte("UNIBUS_NODE="+is+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	o.Only = []string{"n2"}
	if err := Rollback(t.Context(), quietConsole(), o, "", false); bus.CodeOf(err) != bus.Conflict ||
		!strings.Contains(err.Error(), "this machine is node n1") {
		t.Errorf("a rollback of n2 on n1: %v", err)
	}
	assertFileContents(t, dir, "new", "new", "new")
	o.Only = []string{"n3"}
	if err := Rollback(t.Context(), quietConsole(), o, "", false); err != nil {
		t.Error(err)
	}
	assertFileContents(t, dir, "new", "new", "old")
}
