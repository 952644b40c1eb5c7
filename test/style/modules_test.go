package style

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/modfile"
)

// The SDK is complete without the rest of the repository, and shared code depends on no program.
func TestModulesRequireOnlyThoseBelowThem(t *testing.T) {
	for module, allowed := range map[string][]string{
		"bus":                  nil,
		"deploy/monitoring":    nil,
		"deploy/systemd":       nil,
		"docs":                 nil,
		"internal":             {"bus"},
		"cli/unibusctl":        {"bus", "deploy/monitoring", "deploy/systemd", "docs", "internal"},
		"services/authcallout": {"bus", "internal"},
		"services/membership":  {"bus", "internal"},
	} {
		name := filepath.Join("..", "..", module, "go.mod")
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		file, err := modfile.Parse(name, text, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, required := range file.Require {
			if other, isOurs := strings.CutPrefix(required.Mod.Path, "unibus.internal/"); isOurs && !slices.Contains(allowed, other) {
				t.Errorf("the module %s must not require %s", module, other)
			}
		}
	}
}
