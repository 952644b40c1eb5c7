package backup

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file names the backups in a directory, and removes old ones.

const (
	backupSuffix     = ".backup"
	incompleteSuffix = ".incomplete" + backupSuffix // a part couldn't be read
	partialSuffix    = ".partial" + backupSuffix    // the operator has left something out
	timeInName       = "20060102T150405Z"

	abandonedAfter = time.Hour // the age at which a temporary file is assumed to be from a killed run
)

// FileName returns the file name of a backup that was made at the given time.
func FileName(at time.Time) string {
	return "unibus-" + at.UTC().Format(timeInName) + backupSuffix
}

// nameOnNode adds a node's name to a backup's file name, because two nodes may upload to the same destination in the
// same second.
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
	backupNamePattern = regexp.MustCompile(`^unibus-[0-9]{8}T[0-9]{6}Z(\.incomplete|\.partial)?\.backup$`)
	tempFilePattern   = regexp.MustCompile(`^\.unibus-[0-9]{8}T[0-9]{6}Z\.backup[0-9]+$`)
)

// Prune deletes the oldest backups in dir until keep remain, and returns the deleted paths. It never deletes the backup
// named newest, and must be called only after that backup has been written and read back. It also deletes temporary
// files of killed runs once they are an hour old.
//
// An older backup stays until a newer one has everything that it was asked to include, because it may have the only
// copy of a stream. For example, with keep = 2 and the two newest backups made without messages, the third stays too.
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

	// Go from newest to oldest. ReadDir has sorted the names, and therefore the times.
	var keptScopes []Scope
	if scope, isProven := scopeOf(filepath.Join(dir, newest)); isProven {
		keptScopes = append(keptScopes, scope)
	}
	for i, name := range slices.Backward(older) {
		scope, isProven := scopeOf(filepath.Join(dir, name))
		isSuperseded := strings.HasSuffix(name, incompleteSuffix) || slices.ContainsFunc(keptScopes, scope.isWithin)
		newerCount := len(older) - i // includes the backup named newest
		if isSuperseded && newerCount >= keep {
			obsolete = append(obsolete, name)
		} else if isProven {
			keptScopes = append(keptScopes, scope)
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
