package storecheck

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// This file finds the replicas in application accounts, and determines what the check may do with them.

// accountLedger is the part of a ledger that applies only to streams in application accounts.
type accountLedger struct {
	Created  time.Time `json:"created"`  // when the stream was created, to tell it from others with the same name
	Replicas int       `json:"replicas"` // 0 while the stream is being created or scaled

	// StalledSnapshot is the index of the Raft snapshot whose last messages the replica was missing when its server was
	// stopped, and is still missing. Otherwise it is 0. Only such a replica can be ordered to do without those
	// messages, so that no application can cause the restart that this order needs.
	StalledSnapshot uint64 `json:"stalled_at,omitempty"`

	// The newest message of a stream with one replica, which reveals if its sequence numbers start over.
	NewestSeq uint64 `json:"newest_seq,omitempty"`
	NewestAt  int64  `json:"newest_at,omitempty"`

	WasReplicated bool     `json:"was_replicated,omitempty"` // the stream had several replicas, so its messages may have come from another node
	Reported      []string `json:"reported,omitempty"`       // findings that cannot be repaired, and are not reported again
}

// accountReplica is what this process keeps in memory about an application replica, besides its ledger.
type accountReplica struct {
	isMissing bool // it has no files; its ledger is kept, because the server may still recreate the stream
	wasFound  bool // this process has seen its files

	settingsFile cachedFile[accountConfig]
	indexFile    cachedFile[blockIndex]
	absent       map[int]absentBlock // by block number: blocks that the index lists, but that may have been removed on purpose
}

// accountConfig is the settings file (meta.inf) of a stream in an application account.
type accountConfig struct {
	streamConfig
	Created     time.Time `json:"Created"`
	PersistMode string    `json:"persist_mode"`
}

// isRepairable reports whether two other nodes have the stream, so that this replica can be copied from them.
func (l *ledger) isRepairable() bool { return !l.isAppStream() || l.App.Replicas >= stream.Replicas }

// findAccountReplicas scans the store for streams in application accounts, and updates s.replicas to match. groups maps
// stream IDs to Raft group names. A stream with one replica has no group, and a memory stream isn't found because it
// has no directory.
func (s *Store) findAccountReplicas(groups map[string]string) error {
	accounts, err := listDir(s.root)
	if err != nil {
		return err
	}

	found := map[string]bool{}
	for _, account := range accounts {
		if _, isApp := bus.AppAccountOf(account); !isApp {
			continue
		}
		names, err := listDir(filepath.Join(s.root, account, "streams"))
		if err != nil {
			return err
		}
		for _, name := range names {
			if !IsValidStreamName(name) { // the server renames a deleted stream before it removes the files
				continue
			}
			id := streamID(account, name)
			found[id] = true
			if s.replicas[id] == nil {
				s.replicas[id] = &replica{Stream: name, Account: account}
			}
		}
	}

	// Replicas whose files are gone stay in s.replicas, marked as missing.
	for id, r := range s.replicas {
		if !r.isAppStream() {
			continue
		}
		r.streamDir = filepath.Join(s.root, r.Account, "streams", r.Stream)
		r.appCache.isMissing = !found[id]
		r.appCache.wasFound = r.appCache.wasFound || found[id]
		r.setGroup(groups[id], s.raftRoot())
	}
	return nil
}

// setGroup sets the Raft group of an application replica, and forgets the old group's log if it has changed. That
// happens when an application scales the stream. group is "" for a stream with one replica.
func (r *replica) setGroup(group, raftRoot string) {
	if group != r.Group {
		r.Group = group
		r.forgetLog()
		r.dropCaches()
	}

	r.raftDir = ""
	if group != "" {
		r.raftDir = filepath.Join(raftRoot, group)
	}
}

// forgetLog clears everything that the ledger (the saved record of what this replica contained) knows about the Raft
// group and its log. The rest stays, because an application stream keeps its messages when its group changes.
func (l *ledger) forgetLog() {
	l.GroupCreated = time.Time{}
	l.Term = 0
	l.Snapshot = 0
	l.CommittedIndex = 0
	l.Log = nil
	l.SyncedSeq = 0
	l.App.StalledSnapshot = 0
}

// accountReplicas returns the replicas in application accounts that have files. The smallest come first, so that one
// large stream can't use up the limit on bytes read, which the checks of all replicas share.
func (s *Store) accountReplicas() (replicas []*replica) {
	for _, r := range s.replicas {
		if r.isAppStream() && !r.appCache.isMissing {
			replicas = append(replicas, r)
		}
	}
	slices.SortFunc(replicas, func(a, b *replica) int {
		return cmp.Or(cmp.Compare(len(a.Blocks), len(b.Blocks)), strings.Compare(a.id(), b.id()))
	})
	return replicas
}

// replicaOf returns the replica with this ID, or nil if the store has none.
func (s *Store) replicaOf(id string) *replica {
	if r := s.replicas[id]; r != nil && !r.appCache.isMissing {
		return r
	}
	return nil
}
