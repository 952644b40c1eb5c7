package test

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// These tests are scripts, which make verify runs and records like any other test.

func TestFleet(t *testing.T) {
	tier.Long(t, tier.Area("fleet"), tier.Alone)
	runMake(t, "fleet")
}

func TestFleetGrowsFromOneMachine(t *testing.T) {
	tier.Long(t, tier.Area("fleet"), tier.Alone)
	runMake(t, "grow")
}

func TestFleetUpgradesByPackages(t *testing.T) {
	tier.Long(t, tier.Area("fleet"), tier.Alone)
	runMake(t, "fleet", "FLEET_FROM="+cluster.Release10)
}

func TestConvertFromLevel5(t *testing.T) {
	tier.Long(t, tier.Area("upgrades"), tier.Serial)
	runMake(t, "convert")
}

// runMake fails if the target does, and skips if it prints SKIP.
func runMake(t *testing.T, args ...string) {
	t.Helper()
	var out bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "make", args...)
	cmd.Dir = cluster.RepositoryFile(".")
	cmd.Env = append(os.Environ(), "MAKEFLAGS=") // the variables of make verify are not meant for it
	cmd.Stdout = io.MultiWriter(&out, t.Output())
	cmd.Stderr = cmd.Stdout
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}
	for line := range strings.Lines(out.String()) {
		if reason, ok := strings.CutPrefix(line, "SKIP "); ok {
			t.Skip(strings.TrimSpace(reason))
		}
	}
}
