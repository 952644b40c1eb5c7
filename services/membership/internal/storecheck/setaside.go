package storecheck

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// These directories of a notice hold the files that were set aside.
const (
	firstDir    = "first"     // when the replica was damaged for the first time
	latestDir   = "latest"    // when it was damaged most recently
	partialDir  = "partial"   // the server's incomplete copy, while the files that were set aside were still needed
	originalDir = "originals" // files of a chosen replica, before the check or the server has changed them
)

// movedPath is a file or directory of a replica, with the name under which it is set aside.
type movedPath struct{ name, path string }

func (r *replica) messagePaths() []movedPath {
	if r.streamDir == "" {
		return nil
	}
	if !r.isAppStream() {
		return []movedPath{{"stream", r.streamDir}}
	}
	// The consumers' files stay. A consumer with a single replica then gets the messages again; if it were created anew with the
	// policy "new", it would skip them. The settings go, so that the server does not load the stream, but creates it again.
	// An interest stream gets a copy of them back: see restoreInterestSettings.
	return []movedPath{
		{"settings", filepath.Join(r.streamDir, "meta.inf")},
		{"settings-sum", filepath.Join(r.streamDir, "meta.sum")},
		{"msgs", filepath.Join(r.streamDir, "msgs")},
	}
}

func (r *replica) logPaths() (paths []movedPath) {
	for _, name := range []string{"snapshots", "msgs", "commit.idx"} {
		paths = append(paths, movedPath{"raft-" + name, filepath.Join(r.raftDir, name)})
	}
	return paths
}

// movedPaths returns what is set aside of a replica. The messages come first, so that an interrupted move never leaves
// an empty log next to old messages.
func (r *replica) movedPaths(withLog bool) []movedPath {
	if withLog {
		return append(r.messagePaths(), r.logPaths()...)
	}
	return r.messagePaths()
}

func moveAll(paths []movedPath, to string) error {
	for _, p := range paths {
		if err := moveDurably(p.path, filepath.Join(to, p.name)); err != nil {
			return err
		}
	}
	return nil
}

// wouldOverwrite reports whether one of the paths would replace something in a directory.
func wouldOverwrite(paths []movedPath, dir string) bool {
	return slices.ContainsFunc(paths, func(p movedPath) bool { return exists(p.path) && exists(filepath.Join(dir, p.name)) })
}

// prepareQuarantineDir returns the name of an existing directory into which the paths can be moved.
func (s *Store) prepareQuarantineDir(stream string, paths []movedPath) (string, error) {
	name := firstDir
	if wouldOverwrite(paths, s.quarantineDir(stream, name)) {
		name = latestDir
		if err := os.RemoveAll(s.quarantineDir(stream, name)); err != nil {
			return "", err
		}
	}
	return name, s.mkdir(s.quarantineDir(stream, name))
}

func (s *Store) quarantineDir(stream, name string) string {
	return filepath.Join(s.noticeDir(stream), name)
}

func (s *Store) originalsDir(stream string, found time.Time) string {
	return filepath.Join(s.quarantineDir(stream, originalDir), found.Format(dirTimeLayout))
}

// moveAside moves paths of a replica into a directory of its notice. What is in that directory stays: a path whose
// place is taken goes to partialDir.
func (s *Store) moveAside(stream string, paths []movedPath, dir string) error {
	for _, p := range paths {
		to := s.quarantineDir(stream, dir)
		if wouldOverwrite([]movedPath{p}, to) {
			to = s.quarantineDir(stream, partialDir)
			if err := os.RemoveAll(filepath.Join(to, p.name)); err != nil {
				return err
			}
		}
		if err := errors.Join(s.mkdir(to), moveDurably(p.path, filepath.Join(to, p.name))); err != nil {
			return err
		}
	}
	return nil
}

// quarantine moves the messages of a replica out of the store, and also its Raft log if withLog is set. The server must
// be stopped.
func (s *Store) quarantine(r *replica, withLog bool, dir string) error {
	if err := s.moveAside(r.id(), r.movedPaths(withLog), dir); err != nil {
		return err
	}
	r.forgetFiles(withLog)
	return s.saveLedger(r)
}

func (r *replica) forgetFiles(withLog bool) {
	forgotten := ledger{Stream: r.Stream, Account: r.Account, Group: r.Group, Term: r.Term}
	if r.isAppStream() {
		forgotten.App = accountLedger{Created: r.App.Created, Replicas: r.App.Replicas, WasReplicated: true}
	}
	if !withLog {
		forgotten.Log = r.Log
		forgotten.Snapshot = r.Snapshot
		forgotten.CommittedIndex = r.CommittedIndex
	}
	r.ledger = forgotten
	r.dropCaches()
}

// holdFile is a snapshot that is newer than any other, and that the server cannot read. The server then does not run
// the replica: unlike an empty one, it does not vote. test/upstream verifies that.
func (r *replica) holdFile() string {
	return filepath.Join(r.raftDir, "snapshots", fmt.Sprintf("snap.%d.%[1]d", int64(math.MaxInt64)))
}

func (r *replica) hold() error {
	dir := filepath.Dir(r.holdFile())
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := writeFile(r.holdFile(), []byte("held by unibus\n"), 0o600, true); err != nil {
		return err
	}
	return errors.Join(syncDir(dir), syncDir(r.raftDir))
}

func (r *replica) releaseHold() error {
	if r.raftDir == "" {
		return nil
	}
	return ignoreMissing(os.Remove(r.holdFile()))
}

// moveBack returns paths from a directory of the notice to the store, the log before the messages. It can be repeated
// after an interruption.
func (s *Store) moveBack(stream string, paths []movedPath, dir string) error {
	for _, p := range slices.Backward(paths) {
		from := filepath.Join(s.quarantineDir(stream, dir), p.name)
		if !exists(from) {
			continue
		}
		if err := s.moveAside(stream, []movedPath{p}, dir); err != nil {
			return err
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(p.path), 0o700), moveDurably(from, p.path)); err != nil {
			return err
		}
	}
	return nil
}

// repairMetadataFile repairs a damaged index, peers or term file. It deletes an index or peers file, which the server
// rebuilds. It overwrites a term file with the term that follows the last term in the ledger, since the replica is not
// known to have voted in that term.
func (r *replica) repairMetadataFile(d damage) error {
	switch d.part {
	case PartIndex, PartPeers:
		return ignoreMissing(os.Remove(d.file))
	case PartTerm:
		if err := os.MkdirAll(r.raftDir, 0o700); err != nil {
			return err
		}
		return writeFile(d.file, littleEndian.AppendUint64(nil, r.Term+1), 0o600, true)
	}
	return nil
}
