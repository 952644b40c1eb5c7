package storecheck

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/internal/atomicfile"
)

// These subdirectories of a notice's directory hold the files that were set aside.
const (
	firstDamageDir = "first"     // when the replica was damaged for the first time
	latestDir      = "latest"    // when it was damaged most recently
	partialDir     = "partial"   // the server's incomplete copy, while the files that were set aside were still needed
	originalDir    = "originals" // a chosen replica's files, before the check or the server changed them
)

// movedPath is a file or directory of a replica, with the name under which it is set aside.
type movedPath struct{ name, path string }

// messagePaths returns the paths to move aside in order to discard the replica's messages. JetStream's meta group has
// no stream directory, and so has none.
func (r *replica) messagePaths() []movedPath {
	if r.streamDir == "" {
		return nil
	}
	if !r.isAppStream() {
		return []movedPath{{"stream", r.streamDir}}
	}

	// In an application stream, the consumers' files stay. If they were moved too, a single-replica consumer with the
	// deliver policy "new" would be recreated and skip messages.
	//
	// The stream's settings (meta.inf and meta.sum) are moved, so that the server recreates the stream instead of
	// loading it. For a stream with interest retention, restoreInterestSettings puts them back.
	return []movedPath{
		{"settings", filepath.Join(r.streamDir, "meta.inf")},
		{"settings-sum", filepath.Join(r.streamDir, "meta.sum")},
		{"msgs", filepath.Join(r.streamDir, "msgs")},
	}
}

// logPaths returns the paths to move aside in order to discard the replica's Raft log. The term and vote aren't
// included.
func (r *replica) logPaths() (paths []movedPath) {
	for _, name := range []string{"snapshots", "msgs", "commit.idx"} {
		paths = append(paths, movedPath{"raft-" + name, filepath.Join(r.raftDir, name)})
	}
	return paths
}

// includingLog is the value of a withLog argument that moves the Raft log along with the messages.
const includingLog = true

// movedPaths returns the paths to move aside for the replica's messages and, if withLog is set, its Raft log. The
// messages come first, so that an interrupted move never leaves an empty log next to old messages.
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

// wouldOverwrite reports whether moving the paths into dir would replace something that is already there.
func wouldOverwrite(paths []movedPath, dir string) bool {
	return slices.ContainsFunc(paths, func(p movedPath) bool { return exists(p.path) && exists(filepath.Join(dir, p.name)) })
}

// prepareQuarantineDir creates a directory into which a damaged replica's files (paths) can be moved, and returns its
// name. The files from the stream's first damage go to firstDamageDir and are kept. If they are in the way, the directory is
// latestDir, whose previous contents are deleted.
func (s *Store) prepareQuarantineDir(stream string, paths []movedPath) (string, error) {
	name := firstDamageDir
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

// moveAside moves a replica's paths into the quarantine directory named dir. It never overwrites files there, because
// they may still be needed. If dir already has a file of that name, the path goes to a second quarantine directory,
// partialDir, where it does replace any earlier one.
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

// forgetFiles resets the replica's ledger (its last verified state) after its messages were moved, so that their
// absence isn't reported as damage. It keeps the stream's identity and Raft term. It also keeps the state of the Raft
// log, unless withLog is set.
func (r *replica) forgetFiles(withLog bool) {
	reset := ledger{Stream: r.Stream, Account: r.Account, Group: r.Group, Term: r.Term}
	if r.isAppStream() {
		reset.App = accountLedger{Created: r.App.Created, Replicas: r.App.Replicas, WasReplicated: true}
	}
	if !withLog {
		reset.Log = r.Log
		reset.Snapshot = r.Snapshot
		reset.CommittedIndex = r.CommittedIndex
	}

	r.ledger = reset
	r.dropCaches()
}

// holdFile returns the path of a fake Raft snapshot that is newer than any other, and that the server can't read. While
// it exists, the server doesn't run the replica, which therefore doesn't vote as an empty one would. test/upstream
// verifies that.
func (r *replica) holdFile() string {
	return filepath.Join(r.raftDir, "snapshots", fmt.Sprintf("snap.%d.%[1]d", int64(math.MaxInt64)))
}

// hold keeps the server from running the replica, so that it can't vote in Raft elections as an empty replica would. It
// does so by writing a fake Raft snapshot that is newer than any other, and that the server can't read.
func (r *replica) hold() error {
	dir := filepath.Dir(r.holdFile())
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := atomicfile.Write(r.holdFile(), []byte("held by unibus\n"), 0o600, atomicfile.SyncFile); err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(dir), atomicfile.SyncDir(r.raftDir))
}

// releaseHold undoes hold, so that the server runs the replica again.
func (r *replica) releaseHold() error {
	if r.raftDir == "" {
		return nil
	}
	return ignoreMissing(os.Remove(r.holdFile()))
}

// moveBack moves a replica's paths from the quarantine directory named dir back into the store. paths lists the
// messages before the Raft log, and moveBack goes in reverse order so that the log is restored first. The call can be
// repeated after an interruption.
func (s *Store) moveBack(stream string, paths []movedPath, dir string) error {
	for _, p := range slices.Backward(paths) {
		from := filepath.Join(s.quarantineDir(stream, dir), p.name)
		if !exists(from) {
			continue
		}

		// First move away whatever the server has put there since. The name is taken in dir, so moveAside uses a
		// separate directory.
		if err := s.moveAside(stream, []movedPath{p}, dir); err != nil {
			return err
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(p.path), 0o700), moveDurably(from, p.path)); err != nil {
			return err
		}
	}
	return nil
}

// repairMetadataFile repairs a damaged index, peers or term file, and ignores other kinds of damage. It deletes an
// index or peers file, which the server rebuilds. It overwrites a Raft term file with the last verified term plus one
// and no vote. The verified term itself is unsafe, because the replica may have voted in it already.
func (r *replica) repairMetadataFile(finding damage) error {
	switch finding.part {
	case PartIndex, PartPeers:
		return ignoreMissing(os.Remove(finding.file))
	case PartTerm:
		if err := os.MkdirAll(r.raftDir, 0o700); err != nil {
			return err
		}
		return atomicfile.Write(finding.file, littleEndian.AppendUint64(nil, r.Term+1), 0o600, atomicfile.SyncFile)
	}
	return nil
}
