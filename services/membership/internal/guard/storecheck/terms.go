package storecheck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

// termFile holds a Raft group's term in 8 bytes, followed by the server's vote in that term, if any.
const termFile = "tav.idx"

// SaveTerms reads the Raft terms of all streams and consumers, before a run of the server in which they can't exchange
// any message with other nodes. Call restore once that server has exited, to undo the elections that they have begun.
// That is safe only because no other node has seen those terms or received a vote in them.
//
// The store stays locked until release is called. A check would otherwise note the raised terms, and later report
// them as lost.
func (s *Store) SaveTerms(ctx context.Context) (restore func() error, release func(), err error) {
	release, err = s.lock(ctx)
	if errors.Is(err, fs.ErrNotExist) { // the server has never run, so there are no terms, and no check has noted any
		return func() error { return s.restoreTerms(ctx, nil) }, func() {}, nil
	}
	if err != nil {
		return nil, nil, err
	}

	root, rootErr := os.Stat(s.root)
	saved, err := s.readTerms()
	if err := errors.Join(rootErr, err); err != nil {
		release()
		return nil, nil, err
	}

	return func() error {
		if now, err := os.Stat(s.root); err != nil || !os.SameFile(root, now) {
			return errors.New("the store was swapped")
		}
		return s.restoreTerms(ctx, saved)
	}, release, nil
}

// readTerms returns the term files of the streams and consumers by Raft group. A group that has never seen an election
// has none.
func (s *Store) readTerms() (map[string][]byte, error) {
	groups, err := listDir(s.raftRoot())
	if err != nil {
		return nil, err
	}

	terms := map[string][]byte{}
	for _, group := range groups {
		if group == MetaGroup { // its elections are real, because its traffic isn't blocked
			continue
		}
		data, err := os.ReadFile(filepath.Join(s.raftRoot(), group, termFile))
		if err == nil {
			terms[group] = data
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return terms, nil
}

// restoreTerms puts back the term files that differ from saved. It continues after an error, and returns the first.
func (s *Store) restoreTerms(ctx context.Context, saved map[string][]byte) error {
	if !s.knowsServerFileFormat(context.WithoutCancel(ctx), s.readOrders()) {
		return errors.New("the files of this nats-server version are unknown")
	}

	current, err := s.readTerms()
	for group, data := range current {
		if bytes.Equal(data, saved[group]) {
			continue
		}
		if restoreErr := s.restoreTerm(group, saved[group]); restoreErr != nil && err == nil {
			err = fmt.Errorf("%s: %w", group, restoreErr)
		}
	}
	return err
}

// restoreTerm gives a Raft group its saved term file, or none if saved is nil. It leaves a group alone that has won an
// election, which it can do as its only member.
func (s *Store) restoreTerm(group string, saved []byte) error {
	var term uint64
	if len(saved) >= 8 {
		term = littleEndian.Uint64(saved)
	}

	// A new leader immediately writes an entry in its term.
	dir := filepath.Join(s.raftRoot(), group)
	in := inspection{replica: &replica{ledger: ledger{Group: group}, raftDir: dir}}
	if err := in.loadSnapshot(); err != nil {
		return err
	}
	end, err := in.visitLog(func(*record) {})
	if err != nil || end.Term > term {
		return err
	}

	if saved == nil {
		return os.Remove(filepath.Join(dir, termFile))
	}
	return atomicfile.Write(filepath.Join(dir, termFile), saved, 0o600, atomicfile.SyncFile)
}
