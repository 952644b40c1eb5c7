package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// TempDir removes the directories of killed processes, and no others.
func TestTempDirRemovesLeftovers(t *testing.T) {
	dir := TempDir(t)
	if filepath.Dir(dir) != tmpfsDir {
		t.Skipf("this machine has too little room in %s", tmpfsDir)
	}
	dead := exec.Command("true")
	if err := dead.Run(); err != nil {
		t.Fatal(err)
	}
	left := filepath.Join(tmpfsDir, fmt.Sprintf("unibus-test-%d-x", dead.Process.Pid))
	if err := os.Mkdir(left, 0o700); err != nil {
		t.Fatal(err)
	}
	TempDir(t)
	if _, err := os.Stat(left); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory of a dead process: %v", err)
	}
	if _, err := os.Stat(dir); err != nil {
		t.Errorf("the directory of this process: %v", err)
	}
}
