package storecheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/node/assignments"
)

// This file reads the streams and consumers in the server's metadata, which the nodes then compare. The server's API
// can't do that: it lists only what runs on its own node, and not as of a known index.

const (
	// listingInterval is the shortest pause between two reads of the metadata. With many consumers it grows, so that
	// reading takes at most 1/listingShareDivisor of the time, up to maxListingInterval.
	listingInterval     = time.Second
	maxListingInterval  = 4 * time.Second
	listingShareDivisor = 20
)

// ListingPath returns the file for the [assignments.Listing] that belongs to a report.
func ListingPath(reportPath string) string {
	return filepath.Join(filepath.Dir(reportPath), "assignments.json")
}

// metadataReader follows the metadata of a server, which may be running. It changes no files.
type metadataReader struct {
	files  inspection
	replay *assignments.Replay // nil before the first read, and after an error
}

func (s *Store) newMetadataReader() *metadataReader {
	return &metadataReader{files: inspection{replica: &replica{Group: MetaGroup, raftDir: filepath.Join(s.raftRoot(), MetaGroup)}}}
}

// update brings m.replay up to the last committed entry, and reports whether that has changed it.
func (m *metadataReader) update() (hasChanged bool, err error) {
	defer func() {
		if err != nil {
			m.replay = nil
		}
	}()

	// Read the commit index before the log. An entry that wasn't committed by then may still be replaced.
	committed, err := m.readCommitIndex()
	if err != nil {
		return false, err
	}

	previous := m.files.snapshot.file
	if err := m.files.loadSnapshot(); err != nil {
		return false, err
	}
	if m.replay == nil || m.files.snapshot.file != previous {
		hasChanged = true
		m.replay, err = assignments.NewReplay(m.files.snapshot.index, m.files.snapshot.state)
		if err != nil {
			return false, err
		}
	}

	last := m.replay.Last()
	if committed <= last {
		return hasChanged, nil
	}
	if err := m.replayLog(committed); err != nil {
		return false, err
	}
	return hasChanged || m.replay.Last() > last, nil
}

// readCommitIndex returns the index in the group's commit.idx, or 0 if the server is just writing that or has none.
func (m *metadataReader) readCommitIndex() (uint64, error) {
	data, err := os.ReadFile(filepath.Join(m.files.raftDir, "commit.idx"))
	if err != nil {
		return 0, ignoreMissing(err)
	}
	index, isValid := verifyChecksum(MetaGroup, data)
	if !isValid || len(index) != 8 {
		return 0, nil
	}
	return littleEndian.Uint64(index), nil
}

// replayLog applies the entries that follow those already replayed, up to committed. It stops at a gap, which the
// server leaves when it has just written a newer snapshot.
func (m *metadataReader) replayLog(committed uint64) error {
	var entryErr error
	_, err := m.files.visitLog(func(entry *record) {
		if entryErr != nil || entry.seq != m.replay.Last()+1 || entry.seq > committed {
			return
		}

		m.replay.NextEntry()
		isComplete := eachOperation(entry, func(op byte, data []byte) { entryErr = cmp.Or(entryErr, m.replay.Apply(op, data)) })
		if !isComplete {
			entryErr = errUnknownFormat
		}
		if entryErr != nil {
			entryErr = fmt.Errorf("entry %d of the metadata log: %w", entry.seq, entryErr)
		}
	})
	return errors.Join(err, entryErr)
}

// listAssignments keeps the listing of the server's assignments up to date, until ctx is canceled. It may run beside
// the other methods, because the search for corruption can take much longer than a forgetful leader should last.
func (s *Store) listAssignments(ctx context.Context) {
	reader := s.newMetadataReader()
	isWritten := false
	loggedProblem := ""

	for pause := time.Duration(0); tick.Pause(ctx, pause) == nil; {
		began := time.Now()
		hasChanged, err := reader.update()

		switch {
		case errors.Is(err, errSnapshotChanged): // the next read finds the new one
		case err != nil:
			problem := firstLine(err)
			if problem != loggedProblem {
				s.log.Error("the metadata cannot be compared with the other nodes'", "why", problem)
			}
			loggedProblem = problem
			s.writeListing(assignments.Listing{Problem: problem})
		case hasChanged || !isWritten:
			isWritten = s.writeListing(reader.replay.Listing())
		}
		pause = min(max(listingInterval, listingShareDivisor*time.Since(began)), maxListingInterval)
	}
}

// writeListing reports whether it has succeeded. It logs nothing, because the report can't be written then either.
func (s *Store) writeListing(listing assignments.Listing) bool {
	return assignments.WriteListing(ListingPath(s.reportPath), listing) == nil
}
