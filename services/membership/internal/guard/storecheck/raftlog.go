package storecheck

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// Position identifies the newest entry of a Raft log. Of two replicas, the one with the higher position has every entry
// that the other has committed.
type Position struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// Compare orders positions as a Raft election does.
func (p Position) Compare(other Position) int {
	return cmp.Or(cmp.Compare(p.Term, other.Term), cmp.Compare(p.Index, other.Index))
}

// checkRaft checks the replica's Raft log, snapshot, term file and peers file for damage. It compares them with their
// state at the last check (in.Log, in.Snapshot), and stores their current state in in.nextLedger.
func (in *inspection) checkRaft() (err error) {
	// The log is stored like a stream, in block files with an index.db. Verify that index, which is cached in slot 1.
	if _, err := in.readIndex(&in.indexFiles[1], in.raftDir, in.Group, "Raft log"); err != nil {
		return err
	}

	// Read the new log entries, tracking the highest commit index that each block mentions.
	in.nextLedger.Log, _, err = blockReader{
		dir: filepath.Join(in.raftDir, "msgs"), name: in.Group, now: in.now, shouldReread: in.shouldReread,
		visit: func(b *block, r *record) { b.Commit = max(b.Commit, commitIndex(r)) },
	}.update(in.Log)
	if err != nil {
		return err
	}

	// Load the current snapshot into in.snapshot. The log's entries can be judged only if the snapshot is good.
	switch err := in.loadSnapshot(); {
	case errors.Is(err, errBadChecksum):
		in.addDamage(PartLog, "its Raft snapshot has a wrong checksum")
	case err != nil:
		return err
	case in.snapshot.index < in.Snapshot && !in.allowsLogReset:
		// The snapshot is older than at the last check. That is allowed only for application streams, whose log the
		// server resets when they are moved or scaled.
		in.addDamage(PartLog, "its Raft snapshot is gone")
	default:
		in.checkLog()
	}

	if err := in.checkTerm(); err != nil {
		return err
	}
	return in.checkPeers()
}

// checkLog adds a finding if the Raft log has an invalid entry or a gap, or ends before an entry that was known to be
// committed. Unless it finds an invalid entry or a gap, it records the snapshot and commit indexes in the next ledger.
func (in *inspection) checkLog() {
	lastIndex := in.snapshot.index
	committed := in.CommittedIndex // the highest index that earlier checks saw committed

	for i, b := range in.nextLedger.Log {
		// The server syncs each entry, so a crash can only tear the last one, which the node hasn't acknowledged.
		isLastBlock := i == len(in.nextLedger.Log)-1
		switch {
		case b.Fault != "" && (!isLastBlock || !in.mayBeUnsynced(b)):
			in.addDamage(PartLog, "%s of its Raft log: %s, at byte %d", b.name(), b.Fault, b.Valid)
			return
		case b.First > lastIndex+1:
			in.addDamage(PartLog, "its Raft log lacks the entries %d to %d", lastIndex+1, b.First-1)
			return
		}
		lastIndex = max(lastIndex, b.Last)
		committed = max(committed, b.Commit)
	}

	if lastIndex < committed && !in.allowsLogReset {
		in.addDamage(PartLog, "its Raft log ends at entry %d, and had reached %d", lastIndex, committed)
	}
	in.nextLedger.Snapshot = in.snapshot.index
	in.nextLedger.CommittedIndex = committed
}

// mayBeUnsynced reports whether the invalid data at the end of b, the Raft log's last block, may be harmless: a single
// entry that is still being written, or that a power cut has torn.
func (in *inspection) mayBeUnsynced(b block) bool {
	// While the server runs, there are two harmless cases.
	if !in.serverStopped {
		return b.isTorn() || // the file ends in the middle of a record
			in.isKnownTornTail(in.Log, b) // the check before the server's start saw the same data, and found it harmless
	}

	// b.Valid is the number of valid bytes at the start of the file, so the invalid data begins there.
	data, err := os.ReadFile(filepath.Join(in.raftDir, "msgs", b.name()))
	if err != nil || int64(len(data)) <= b.Valid {
		return false
	}

	// The server syncs each entry before it writes the next. So if a valid record follows the invalid data, that data
	// had been synced, and is real damage. blockKey gives the key for the block's checksums.
	return len(salvageRecords(data[b.Valid:], blockKey(in.Group, b.Index)).data) == 0
}

// newestSnapshot returns the path of the Raft snapshot that the server would load, or "" if there is none.
func (in *inspection) newestSnapshot() (path string, err error) {
	dir := filepath.Join(in.raftDir, "snapshots")
	names, err := listDir(dir)

	var newest [2]uint64
	for _, name := range names {
		var termAndIndex [2]uint64
		_, _ = fmt.Sscanf(name, "snap.%d.%d", &termAndIndex[0], &termAndIndex[1]) // the next line rejects other names
		if name == fmt.Sprintf("snap.%d.%d", termAndIndex[0], termAndIndex[1]) && slices.Compare(termAndIndex[:], newest[:]) > 0 {
			newest = termAndIndex
			path = filepath.Join(dir, name)
		}
	}
	return path, err
}

// loadSnapshot parses the replica's newest Raft snapshot into in.snapshot, unless it is already loaded. It returns
// errBadChecksum if the snapshot is corrupt, and errSnapshotChanged if the server has just replaced it.
func (in *inspection) loadSnapshot() error {
	path, err := in.newestSnapshot()
	if path == "" || err != nil {
		in.snapshot = snapshot{}
		return err
	}

	info, err := stat(path)
	if err == nil && path == in.snapshot.path && info == in.snapshot.file { // unchanged since the last call
		return nil
	}

	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return errSnapshotChanged
	} else if err != nil {
		return err
	}

	isStreamGroup := in.streamDir != "" // only a stream's group has a stream directory
	in.snapshot, err = parseSnapshot(in.Group, data, isStreamGroup)
	if err != nil {
		return fmt.Errorf("its Raft snapshot: %w", err)
	}
	in.snapshot.path = path
	in.snapshot.file = info
	return nil
}

// checkTerm checks the Raft term file (tav.idx) for damage. The file has no checksum, but the server replaces it
// atomically, so a malformed one is not the result of a crash.
func (in *inspection) checkTerm() error {
	path := filepath.Join(in.raftDir, termFile)
	term, err := in.term.load(path, func(data []byte) (uint64, error) {
		if len(data) != 8 && len(data) != 16 { // without and with a vote
			return 0, errUnknownFormat
		}
		return littleEndian.Uint64(data), nil
	})
	isMalformed := errors.Is(err, errUnknownFormat)
	if !isMalformed && ignoreMissing(err) != nil { // a missing file counts as term 0
		return err
	}

	hasGoneBack := term < in.Term && !in.allowsLogReset // in.Term is the term at the last check
	if isMalformed || hasGoneBack {
		in.addFileDamage(PartTerm, path, "its Raft term is lost; it was %d", in.Term)
		return nil
	}
	in.nextLedger.Term = term
	return nil
}

// checkPeers checks the Raft peers file (peers.idx) for damage. The server replaces this file atomically too, so no
// crash explains a malformed one.
func (in *inspection) checkPeers() error {
	path := filepath.Join(in.raftDir, "peers.idx")
	isValid, err := in.peers.load(path, func(data []byte) (bool, error) { return isValidPeersFile(data), nil })
	if err != nil {
		return ignoreMissing(err)
	}
	if !isValid {
		in.addFileDamage(PartPeers, path, "the list of its Raft peers cannot be read")
	}
	return nil
}

// logChanges returns a summary of the Raft log entries after the snapshot. It reads the log only once per inspection.
func (in *inspection) logChanges() (_ *logChanges, err error) {
	if in.log == nil {
		in.log, err = in.readLog()
	}
	return in.log, err
}

// readLog summarizes the stream operations in the Raft log after the snapshot. It returns errSnapshotChanged if the
// server has written a new snapshot meanwhile, because the summary may then be incomplete.
func (in *inspection) readLog() (*logChanges, error) {
	log := &logChanges{lastWriteBySubject: map[string]int64{}, deleted: map[uint64]bool{}}
	_, err := readAllBlocks(filepath.Join(in.raftDir, "msgs"), in.Group, func(entry *record) {
		if entry.seq > in.snapshot.index {
			log.add(entry)
		}
	})
	if err != nil {
		return nil, err
	}

	path, err := in.newestSnapshot()
	if err != nil {
		return log, err
	}
	if path != in.snapshot.path {
		return log, errSnapshotChanged
	}
	return log, nil
}

// visitLog calls visit with each Raft log entry that a starting server would read after its snapshot, and returns the
// position of the last one. Like the server, it stops at the first missing or invalid entry.
func (in *inspection) visitLog(visit func(*record)) (Position, error) {
	end := Position{Term: in.snapshot.term, Index: in.snapshot.index}
	_, err := readAllBlocks(filepath.Join(in.raftDir, "msgs"), in.Group, func(entry *record) {
		if entry.seq == end.Index+1 { // after a gap, no later entry matches
			end = Position{Term: entryTerm(entry), Index: entry.seq}
			visit(entry)
		}
	})
	return end, err
}

// position returns where a starting server would find the Raft log to end. It is zero if the snapshot is corrupt, which
// makes the log unusable.
func (in *inspection) position() (Position, error) {
	if err := in.loadSnapshot(); errors.Is(err, errBadChecksum) {
		return Position{}, nil
	} else if err != nil {
		return Position{}, err
	}
	return in.visitLog(func(*record) {})
}
