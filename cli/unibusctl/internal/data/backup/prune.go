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

// Prune deletes the backups in dir beyond the newest keep, and returns the deleted paths. written is the backup that has
// just been made and read back, or "". It counts as the newest whatever its name says, and is never deleted. Prune also
// deletes temporary files of killed runs once they are an hour old.
//
// A backup stays until newer ones are known to have everything that it may have, because it could hold the newest copy of a
// stream. For example, with keep = 2 and the two newest backups made without messages, the third stays too.
func Prune(dir string, keep int, written string, now time.Time) ([]string, error) {
	removed, err := removeTempFiles(dir, func(modified time.Time) bool { return now.Sub(modified) > abandonedAfter })
	if err != nil {
		return removed, err
	}
	files, err := listPrunable(dir, written, now)
	if err != nil {
		return removed, err
	}

	for _, path := range chooseObsolete(files, keep) {
		if err := os.Remove(path); err != nil {
			return removed, err
		}
		removed = append(removed, path)
		_ = os.Remove(gapsFile(path)) // most backups have none
	}
	return removed, nil
}

// removeTempFiles deletes the abandoned temporary files in dir, and returns their paths.
func removeTempFiles(dir string, isAbandoned func(modified time.Time) bool) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	removed := []string{}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil || !e.Type().IsRegular() || !tempFilePattern.MatchString(e.Name()) || !isAbandoned(info.ModTime()) {
			continue
		}
		path := filepath.Join(dir, e.Name())
		if err := os.Remove(path); err != nil {
			return removed, err
		}
		removed = append(removed, path)
	}
	return removed, nil
}

// prunable is what can be known about a backup without decrypting it.
type prunable struct {
	path, signer string
	scope        Scope // the most that it may contain
	gaps         gaps
	// isKnown is set if it is certain to contain everything in scope, except for gaps.
	isKnown bool
	// isFutureDated is set if a clock is or was wrong, so that the backup may be older than those with earlier names.
	isFutureDated bool
}

// listPrunable returns the backups in dir, newest first. See [Prune] for written.
func listPrunable(dir, written string, now time.Time) (files []prunable, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	for _, e := range slices.Backward(entries) { // ReadDir has sorted the names, and therefore the times
		if !e.Type().IsRegular() || !backupNamePattern.MatchString(e.Name()) {
			continue
		}
		file := readPrunable(filepath.Join(dir, e.Name()))
		if e.Name() == filepath.Base(written) {
			files = slices.Insert(files, 0, file)
			continue
		}
		file.isFutureDated = isFutureDated(e.Name(), now)
		files = append(files, file)
	}
	return files, nil
}

// isFutureDated reports whether the time in a backup's name is clearly after now.
func isFutureDated(name string, now time.Time) bool { return name > FileName(now.Add(time.Minute)) }

// readPrunable describes the backup at path. Those of rc.8 and earlier don't say what they lack, so they may contain
// everything, but are certain to contain nothing.
func readPrunable(path string) prunable {
	head, err := ReadHead(path)
	if err != nil || head.Scope == nil {
		return prunable{path: path, scope: Scope{Messages: true, Files: true}}
	}

	file := prunable{path: path, signer: head.Signer, scope: *head.Scope, isKnown: !head.Scope.Unnamed}
	if file.isKnown && strings.HasSuffix(path, incompleteSuffix) {
		file.gaps = loadGaps(path)
		file.isKnown = len(file.gaps) > 0
	}
	return file
}

// chooseObsolete returns the paths of the backups to delete, oldest first. files is sorted newest first.
func chooseObsolete(files []prunable, keep int) (obsolete []string) {
	var kept []prunable
	for i, file := range files {
		if i >= keep && file.isSupersededBy(kept) {
			obsolete = append(obsolete, file.path)
			continue
		}
		kept = append(kept, file)
	}
	slices.Reverse(obsolete)
	return obsolete
}

// isSupersededBy reports whether the newer backups have everything that p may have. Several incomplete backups can
// together replace another incomplete one, but never one without gaps, because a recovery reads a single file.
func (p prunable) isSupersededBy(newer []prunable) bool {
	missingInAll := gaps{everything}
	for _, n := range newer {
		switch {
		case !n.isKnown, !p.scope.isWithin(n.scope), n.isFutureDated && !p.isFutureDated:
		case len(n.gaps) == 0:
			return true
		case n.signer == p.signer:
			missingInAll = missingInAll.intersect(n.gaps)
		}
	}
	return len(p.gaps) > 0 && p.gaps.containsAll(missingInAll)
}
