package storecheck

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"
	"time"
)

// This file remembers that the server has begun with an empty store, and what has been done about the replicas that are in doubt
// for that or any other reason.

// ResyncState is what a store remembers about its replicas that may lack messages. Its file and JSON have the name of the first cause
// that was known, the empty start.
type ResyncState struct {
	At                 time.Time `json:"at,omitzero"`        // when the store was last empty; zero until the server has made it, or if unknown
	EmptyStartFinished bool      `json:"finished,omitempty"` // no doubt is left from that start

	// SafeCopies has the streams whose replica has had its settings and consumers from its first message on, or is otherwise known to
	// be whole. It is emptied when the nodes have compared them.
	SafeCopies   []string `json:"prepared,omitempty"`
	KeptSettings bool     `json:"kept_settings,omitempty"` // see keepInterestSettings

	Replacements int               `json:"replacements,omitempty"` // how many orders have been carried out
	ReplacedAt   []time.Time       `json:"replaced_at,omitempty"`  // when, in the day before the newest of them
	Replacing    map[string]string `json:"replacing,omitempty"`    // the order that a check was carrying out when it was interrupted
	RequestedAt  time.Time         `json:"requested_at,omitzero"`  // when an operator last asked for a replacement
	SetAsideAt   time.Time         `json:"set_aside_at,omitzero"`  // names the directory of short replicas, until they are whole

	Skips          []Skip    `json:"skips,omitempty"`
	SkipsClearedAt time.Time `json:"skips_cleared_at,omitzero"`
}

// IsEmptyStart reports whether replicas may still lack messages because the store has begun empty. d may be nil.
func (rs *ResyncState) IsEmptyStart() bool { return rs != nil && !rs.EmptyStartFinished }

// IsResyncing reports whether the store waits for an order that ends a repair. d may be nil.
func (rs *ResyncState) IsResyncing() bool {
	return rs.IsEmptyStart() || (rs != nil && !rs.SetAsideAt.IsZero())
}

// OrDefault returns a copy of d, or for nil the Doubts of a store that has none.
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

// readResyncState returns nil for a store that an earlier release has begun. A file that cannot be read counts as a new start.
func (s *Store) readResyncState() *ResyncState {
	var d ResyncState
	if readJSON(resyncStatePath(s.root), &d) == nil {
		return &d
	}
	wasChecked := exists(s.ledgerDir()) || exists(s.accountLedgerDir())
	if wasChecked && !exists(resyncStatePath(s.root)) {
		return nil
	}
	return &ResyncState{}
}

// saveResyncState writes the first file in the state directory of a new store. When nats-server starts or reloads, it removes every empty
// directory in the store. That can happen just after ours was created, so the write gets a second try.
func (s *Store) saveResyncState(d *ResyncState) error {
	write := func() error {
		if err := s.mkdir(s.stateDir); err != nil {
			return err
		}
		return errors.Join(writeJSON(resyncStatePath(s.root), d, 0o600, true), syncDir(s.stateDir))
	}
	if err := write(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return write()
}

// recordEmptyStart records that the store is new. It must come before the first ledger is written.
func (s *Store) recordEmptyStart() error {
	d := s.readResyncState()
	if !d.IsEmptyStart() || !d.At.IsZero() {
		return nil
	}
	var meta raftGroupMeta
	_ = readJSON(s.metaGroupFile(), &meta) // the server may not have made it yet
	d.At = cmp.Or(meta.Created, s.now()).UTC()
	return s.saveResyncState(d)
}
