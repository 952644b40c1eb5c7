package backup

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file names the backups of a directory, and removes old ones.

const (
	backupSuffix     = ".backup"
	incompleteSuffix = ".incomplete" + backupSuffix
	timeInName       = "20060102T150405Z"

	abandonedAfter = time.Hour // the age from which a temporary file is that of a killed run
)

// FileName returns the file name of a backup that was made at the given time.
func FileName(at time.Time) string {
	return "unibus-" + at.UTC().Format(timeInName) + backupSuffix
}

// nameOnNode adds a node to the name of a backup, because two nodes may copy to one place in the same second.
func nameOnNode(name, node string) string {
	if node == "" {
		return name
	}
	return strings.Replace(name, ".", "-"+node+".", 1)
}

func incompleteName(name string) string {
	return strings.TrimSuffix(name, backupSuffix) + incompleteSuffix
}

// backupNamePattern matches the files that `backup create --dir` writes; --keep removes no others.
// tempFilePattern matches the temporary file of a killed run.
var (
	backupNamePattern = regexp.MustCompile(`^unibus-[0-9]{8}T[0-9]{6}Z(\.incomplete)?\.backup$`)
	tempFilePattern   = regexp.MustCompile(`^\.unibus-[0-9]{8}T[0-9]{6}Z\.backup[0-9]+$`)
)

// Prune deletes the oldest backups in dir until keep remain. In addition it keeps the newest complete backup, which may have the
// only copy of a stream. It never deletes the backup named newest, and must be called only after that backup has been written and
// read back. It also deletes temporary files of killed runs once they are an hour old.
func Prune(dir string, keep int, newest string, now time.Time) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	newest = filepath.Base(newest)
	var older, obsolete []string
	for _, e := range entries {
		switch {
		case !e.Type().IsRegular():
		case backupNamePattern.MatchString(e.Name()) && e.Name() != newest:
			older = append(older, e.Name())
		case tempFilePattern.MatchString(e.Name()):
			if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) > abandonedAfter {
				obsolete = append(obsolete, e.Name())
			}
		}
	}
	hasComplete := !strings.HasSuffix(newest, incompleteSuffix)
	for i, name := range slices.Backward(older) { // ReadDir has sorted them, and so by time
		mayBeNewestComplete := !hasComplete && !strings.HasSuffix(name, incompleteSuffix)
		if mayBeNewestComplete {
			hasComplete = isNamedIfIncomplete(filepath.Join(dir, name))
		} else if len(older)-i >= keep {
			obsolete = append(obsolete, name)
		}
	}
	slices.Sort(obsolete)
	removed := []string{}
	for _, name := range obsolete {
		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			return removed, err
		}
		removed = append(removed, filepath.Join(dir, name))
	}
	return removed, nil
}

// isNamedIfIncomplete reports whether the name of a backup tells if it is complete. Earlier releases named
// complete and incomplete backups alike.
func isNamedIfIncomplete(path string) bool {
	head, err := ReadHead(path)
	return err == nil && head.NamedIfIncomplete
}
