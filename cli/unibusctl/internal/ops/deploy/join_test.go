package deploy

import (
	"slices"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// One node alone cannot choose what a new node runs.
func TestNewNodeGetsOnlyAgreedPrograms(t *testing.T) {
	var honest []remote.ListedFile
	for _, program := range programPaths {
		honest = append(honest, remote.ListedFile{Path: program, SHA256: "a"})
	}
	more := append(slices.Clone(honest), remote.ListedFile{Path: "/usr/lib/systemd/system/unibus-more.service", SHA256: "b"})
	changed := slices.Clone(honest)
	changed[0].SHA256 = "b"
	for _, lists := range []map[string][]remote.ListedFile{{"n1": more, "n2": honest}, {"n1": honest, "n2": more}} {
		if got, err := agreedPrograms(lists); err != nil || !slices.Equal(got, honest) {
			t.Errorf("one node has added a file: %v, %v", got, err)
		}
	}
	for _, lists := range []map[string][]remote.ListedFile{{"n1": changed, "n2": honest}, {"n1": honest, "n2": honest[1:]}, {"n1": honest}} {
		if _, err := agreedPrograms(lists); err == nil {
			t.Errorf("accepted: %v", lists)
		}
	}
}
