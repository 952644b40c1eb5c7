package remote

import (
	"os/exec"
	"strings"
	"testing"
)

func TestStagePrunesOnlyItsOwnBackups(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sh", "-s", t.TempDir())
	cmd.Stdin = strings.NewReader(nodeScript + `
		sync() { :; }
		base=$1 incoming=$1/incoming id=20260106T000000.000Z
		mkdir "$base/backups" && cd "$base/backups"
		mkdir 1st-install keep 20260101T000000.000Z.keep
		for day in 1 2 3 4 5 6; do mkdir 2026010${day}T000000.000Z; done
		touch "$base/unfinished"
		finish
		LC_ALL=C ls`)
	got, err := cmd.CombinedOutput()
	want := "1st-install 20260101T000000.000Z.keep 20260102T000000.000Z 20260103T000000.000Z 20260104T000000.000Z 20260105T000000.000Z 20260106T000000.000Z keep"
	if err != nil || strings.Join(strings.Fields(string(got)), " ") != want {
		t.Errorf("%v, left are\n%s", err, got)
	}
}
