//go:build linux

package startup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
)

// Any trace of an earlier cluster keeps the wait for old leases, and so does a planned restore.
func TestOnlyAnUnusedDirectoryIsBrandNew(t *testing.T) {
	recordProcess := func(s *starter) {
		must(t, os.WriteFile(s.Path("processes.json"), []byte(`{"processes": {"n1/membership": {}}}`), 0o600))
		must(t, s.LoadState())
	}
	for name, c := range map[string]struct {
		prepare func(*starter)
		want    bool
	}{
		"an empty directory": {func(*starter) {}, true},
		"existing keys":      {func(s *starter) { must(t, os.Mkdir(s.Path("secrets"), 0o700)) }, false},
		"replaced keys":      {func(s *starter) { s.Inventory = &inventory.Inventory{} }, false},
		"a recorded process": {recordProcess, false},
		"a planned restore":  {func(s *starter) { s.NoAdmin = true }, false},
	} {
		s := newStarter(&local.Cluster{Dir: t.TempDir()}, Options{})
		c.prepare(s)
		if got := s.isBrandNew(); got != c.want {
			t.Errorf("%s: brand-new is %t, want %t", name, got, c.want)
		}
	}
}

// Services from an older release couldn't read the streams that unibusctl creates, so they have to create their own.
func TestOlderServicesCreateTheirOwnStreams(t *testing.T) {
	current, err := os.Executable() // the test binary knows every storage format
	must(t, err)
	older := filepath.Join(t.TempDir(), "older")
	must(t, os.WriteFile(older, []byte(`json:"leaf_node,omitempty"`), 0o600)) // the marker of level 11

	must(t, checkReadNewestLevel(current, current))
	for _, programs := range [][]string{{older, current}, {current, older}} {
		if err := checkReadNewestLevel(programs...); err == nil || !strings.Contains(err.Error(), "older storage format") {
			t.Errorf("%v: %v", programs, err)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
