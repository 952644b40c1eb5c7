package cluster

import (
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// The tested server is built as a release builds it. Built within one of our modules, it would have our versions of its
// dependencies.
func TestServerIsTheShippedOne(t *testing.T) {
	if os.Getenv(ServerEnv) != "" {
		t.Skip(tier.SkipPrefix + "test: this run tries another server")
	}
	tested, err := buildinfo.ReadFile(filepath.Join(Binaries(t), natsServer.name))
	if err != nil {
		t.Fatal(err)
	}
	pinned, err := natsServer.versionIn(repositoryRoot())
	if err != nil {
		t.Fatal(err)
	}
	_, requirements, _ := strings.Cut(serverModuleFile(t, pinned), "require")
	if tested.Main.Version != pinned || len(tested.Deps) == 0 {
		t.Fatalf("it is %s with %d dependencies, want %s", tested.Main.Version, len(tested.Deps), pinned)
	}
	for _, dependency := range tested.Deps {
		if !strings.Contains(requirements, dependency.Path+" "+dependency.Version) {
			t.Errorf("it has %s %s, which its go.mod does not require", dependency.Path, dependency.Version)
		}
	}
}

func serverModuleFile(t *testing.T, version string) string {
	t.Helper()
	path, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.GoMod}}", natsServer.pkg+"@"+version).Output()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(strings.TrimSpace(string(path)))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// make test-race runs this test first and alone, so that the programs are ready. If they lacked the race detector, that
// target would pass whatever races they have.
func TestProgramsHaveTheRaceDetector(t *testing.T) {
	tier.Slow(t, tier.Race)
	for _, p := range programs {
		info, err := buildinfo.ReadFile(filepath.Join(Binaries(t), p.name))
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}); got != tier.HasRaceDetector() {
			t.Errorf("%s is built with the race detector: %t", p.name, got)
		}
	}
}

// make test-slow runs this test first and alone, so that the programs are ready.
func TestProgramsOfSlowTestsBuild(t *testing.T) {
	tier.Slow(t)
	t.Run("today", func(t *testing.T) { wantPrograms(t, Binaries(t)) })
	t.Run("points", func(t *testing.T) { wantPrograms(t, Binaries(t, controls.Points...)) })
	for _, commit := range []string{Release7, Release11, Release12b} {
		t.Run(commit, func(t *testing.T) { wantPrograms(t, Released(t, commit)) })
	}
}

func wantPrograms(t *testing.T, dir string) {
	t.Helper()
	for _, p := range programs {
		if _, err := os.Stat(filepath.Join(dir, p.name)); err != nil {
			t.Error(err)
		}
	}
}
