package storecheck

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"unibus.internal/internal/atomicfile"
)

// This file records that the server started with an empty store (an "empty start"), and what has been done about
// replicas that may be missing messages for that or any other reason.

// ResyncState is what a store remembers about its replicas that may be missing messages. For compatibility, its file
// and JSON field are named after one of the causes, the empty start.
type ResyncState struct {
	At                 time.Time `json:"at,omitzero"`        // when the store was last empty; zero until the server has created it, or if unknown
	EmptyStartFinished bool      `json:"finished,omitempty"` // all replicas from that empty start have been verified

	// SafeCopies lists the streams whose replica had its settings and consumers before its first message, or is
	// otherwise known to be complete. It is cleared once the nodes have compared them.
	SafeCopies   []string `json:"prepared,omitempty"`
	KeptSettings bool     `json:"kept_settings,omitempty"` // see keepInterestSettings

	Replacements int               `json:"replacements,omitempty"` // how many orders have been carried out
	ReplacedAt   []time.Time       `json:"replaced_at,omitempty"`  // when, for the day up to the newest of them
	Replacing    map[string]string `json:"replacing,omitempty"`    // the order in progress, in case the check is interrupted
	RequestedAt  time.Time         `json:"requested_at,omitzero"`  // when an operator last asked for a replacement
	SetAsideAt   time.Time         `json:"set_aside_at,omitzero"`  // when the current resync first set files aside; names their directory

	Skips          []Skip    `json:"skips,omitempty"`
	SkipsClearedAt time.Time `json:"skips_cleared_at,omitzero"`
}

// IsEmptyStart reports whether replicas may still be missing messages because the server started with an empty store.
// rs may be nil.
func (rs *ResyncState) IsEmptyStart() bool { return rs != nil && !rs.EmptyStartFinished }

// IsResyncing reports whether a resync has begun, and the nodes haven't yet confirmed that it is finished. rs may be
// nil.
func (rs *ResyncState) IsResyncing() bool {
	return rs.IsEmptyStart() || (rs != nil && !rs.SetAsideAt.IsZero())
}

// OrDefault returns a copy of rs. If rs is nil, it returns the state of a store with nothing to resync.
func (rs *ResyncState) OrDefault() ResyncState {
	if rs == nil {
		return ResyncState{EmptyStartFinished: true}
	}
	return *rs
}

func resyncStatePath(root string) string {
	return filepath.Join(root, stateDirName, "empty-start.json")
}

func (s *Store) metaGroupFile() string { return filepath.Join(s.raftRoot(), MetaGroup, "meta.inf") }

// readResyncState loads what the store remembers about replicas that may be missing messages. It returns nil for a
// store from an earlier release, which has been checked before but has no such file. Otherwise, a missing or unreadable
// file yields the zero state, which stands for a server that started with an empty store.
func (s *Store) readResyncState() *ResyncState {
	var state ResyncState
	if readJSON(resyncStatePath(s.root), &state) == nil {
		return &state
	}

	wasChecked := exists(s.ledgerDir()) || exists(s.accountLedgerDir()) // each check leaves ledgers, the replicas' last verified states
	if wasChecked && !exists(resyncStatePath(s.root)) {
		return nil
	}
	return &ResyncState{}
}

// saveResyncState writes state to disk, creating the check's state directory if the store is new.
func (s *Store) saveResyncState(state *ResyncState) error {
	write := func() error {
		if err := s.mkdir(s.stateDir); err != nil {
			return err
		}
		return errors.Join(writeJSON(resyncStatePath(s.root), state, 0o600, atomicfile.SyncFile), atomicfile.SyncDir(s.stateDir))
	}

	// When nats-server starts or reloads, it removes every empty directory in the store. That can happen just after
	// ours was created, so try a second time.
	if err := write(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return write()
}

// recordEmptyStart notes that the server is starting with a new, empty store, by saving the store's creation time.
// Replicas that are copied into such a store may be missing messages, and must be verified.
//
// It must run before the check saves anything else. A store that has a check's files but lacks this record is taken for
// an existing one from an earlier release, which didn't write the record.
func (s *Store) recordEmptyStart() error {
	// For a new store, state is the zero value, which counts as an empty start with an unknown time. For a store from
	// an earlier release it is nil, which IsEmptyStart accepts and reports as false.
	state := s.readResyncState()
	if !state.IsEmptyStart() || !state.At.IsZero() { // not an empty start, or already recorded
		return nil
	}

	// The store is as old as the server's meta Raft group.
	var meta raftGroupMeta
	_ = readJSON(s.metaGroupFile(), &meta) // the server may not have created it yet
	state.At = cmp.Or(meta.Created, s.now()).UTC()
	return s.saveResyncState(state)
}
