package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
)

// A new level needs a mark, and no field that serves as one may lose its tag.
func TestEachLevelHasAMark(t *testing.T) {
	files, _ := filepath.Glob("../../../../../bus/*.go")
	records, _ := filepath.Glob("../../../../../internal/control/record/*.go")
	var source strings.Builder
	for _, file := range append(files, records...) {
		if text, err := os.ReadFile(file); err == nil && !strings.HasSuffix(file, "_test.go") {
			source.Write(text)
		}
	}
	for level := stream.FirstLevel + 1; level <= stream.NewestLevel; level++ {
		if levelMarkers[level] == "" || !strings.Contains(source.String(), levelMarkers[level]) {
			t.Errorf("no record has a field with the mark of level %d", level)
		}
	}
}

func TestCheckLevel(t *testing.T) {
	programs := levelsOf([]remote.File{
		{Name: programPaths["unibus-authcallout"], Data: []byte(levelMarkers[stream.Level8] + levelMarkers[stream.Level9])},
		{Name: programPaths["nats-server"]},
	})
	for cluster, want := range map[stream.Level]bool{0: true, stream.Level8: true, stream.Level9: true, stream.Level10: false} {
		if err := checkLevel(cluster, programs, "", ""); (err == nil) != want {
			t.Errorf("programs of level 9 at level %d: %v", cluster, err)
		}
	}
	if checkLevel(stream.NewestLevel+1, nil, "", "") == nil {
		t.Error("this build may configure a later cluster")
	}
}
