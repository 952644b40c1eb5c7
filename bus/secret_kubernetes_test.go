//go:build unix

package bus

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Nobody can run chmod on a Secret in a pod, so the hint names the setting of its volume.
func TestReadSecretOfKubernetesVolume(t *testing.T) {
	dir := t.TempDir()
	version := filepath.Join(dir, "..2026_01_01")
	err := errors.Join(os.Mkdir(version, 0o755), os.WriteFile(filepath.Join(version, "key"), nil, 0o600),
		os.Chmod(filepath.Join(version, "key"), 0o644),
		os.Symlink(version, filepath.Join(dir, "..data")), os.Symlink("..data/key", filepath.Join(dir, "key")))
	if err != nil {
		t.Fatal(err)
	}
	_, err = ReadSecret(filepath.Join(dir, "key"))
	if e := new(Error); !errors.As(err, &e) || !strings.Contains(e.Hint, "defaultMode: 0400") {
		t.Errorf("%#v", err)
	}
}
