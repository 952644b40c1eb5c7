package userfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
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
	if e := new(bus.Error); !errors.As(err, &e) || !strings.Contains(e.Hint, "defaultMode: 0400") {
		t.Errorf("%#v", err)
	}
}

// With an fsGroup, Kubernetes lets the group read a Secret. A pod that runs as root also owns the file, as this test does. Any
// wider mode stays refused, and so does the same mode outside of a volume.
func TestReadSecretInPodOfItsOwner(t *testing.T) {
	dir := t.TempDir()
	version := filepath.Join(dir, "..2026_01_01")
	err := errors.Join(os.MkdirAll(filepath.Join(version, "keys"), 0o755), os.Symlink("..2026_01_01", filepath.Join(dir, "..data")),
		os.WriteFile(filepath.Join(version, "key"), nil, 0o600), os.Symlink("..data/key", filepath.Join(dir, "key")),
		os.WriteFile(filepath.Join(version, "keys", "key"), nil, 0o600), os.Symlink("..data/keys", filepath.Join(dir, "keys")),
		os.WriteFile(filepath.Join(dir, "plain"), nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	const inPod = "10.96.0.1"
	for _, c := range []struct {
		what, file, host string
		mode             os.FileMode
		isAccepted       bool
	}{
		{"defaultMode 0400", "key", inPod, 0o440, true},
		{"defaultMode 0600", "key", inPod, 0o640, true},
		{"a cleared environment", "key", "", 0o440, true},
		{"an item with a directory", "keys/key", "", 0o440, true},
		{"subPath", "plain", inPod, 0o440, true},
		{"a volume that all can read", "key", inPod, 0o444, false},
		{"a volume that the group can write", "key", inPod, 0o460, false},
		{"subPath that all can read", "plain", inPod, 0o444, false},
		{"a file that the pod has written", "plain", inPod, 0o640, false},
		{"a file beside a volume, in no pod", "plain", "", 0o440, false},
	} {
		t.Setenv("KUBERNETES_SERVICE_HOST", c.host)
		path := filepath.Join(dir, c.file)
		if err := os.Chmod(path, c.mode); err != nil {
			t.Fatal(err)
		}
		_, err := ReadSecret(path)
		isRefused := err != nil && strings.Contains(err.Error(), "others can read")
		if (err == nil) != c.isAccepted || isRefused == c.isAccepted {
			t.Errorf("%s: %v", c.what, err)
		}
	}
}
