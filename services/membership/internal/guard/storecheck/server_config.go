package storecheck

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os/exec"
	"path/filepath"
	"time"
)

// configTestTimeout limits one run of nats-server -t.
const configTestTimeout = 20 * time.Second

// configTest finds out whether nats-server would reject its configuration at the next start. The background check does
// that for the membership service, which can't read those files.
type configTest struct {
	server, file string
	passedFiles  map[string]fileInfo // the configuration's files when it last passed
}

// isRejected runs nats-server -t, unless no file has changed since that last passed. It returns false if the test can't
// be run, because that must not block a repair.
func (t *configTest) isRejected(ctx context.Context) bool {
	if t.file == "" {
		return false
	}
	files := statTree(filepath.Dir(t.file))
	if maps.Equal(files, t.passedFiles) {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, configTestTimeout)
	defer cancel()
	err := exec.CommandContext(ctx, t.server, "-t", "-c", t.file).Run()
	if exit, hasRun := errors.AsType[*exec.ExitError](err); hasRun {
		t.passedFiles = nil
		return exit.Exited() // it wasn't killed
	}
	t.passedFiles = files
	return false
}

// statTree returns the state of each readable file under dir, by path.
func statTree(dir string) map[string]fileInfo {
	files := map[string]fileInfo{}
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error { // the callback returns no error
		if info, err := stat(path); err == nil {
			files[path] = info
		}
		return nil
	})
	return files
}
