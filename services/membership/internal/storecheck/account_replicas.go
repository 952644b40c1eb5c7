package storecheck

import (
	"cmp"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file finds the replicas of application accounts, and says what the check may do with them.

// accountLedger is the part of a ledger that only a stream of an application account has.
type accountLedger struct {
	Created  time.Time `json:"created"`  // of the stream, which tells it from another of the same name
	Replicas int       `json:"replicas"` // 0 while their number changes

	// StalledSnapshot is set if the replica lacked the last messages of its Raft snapshot when its server was stopped, and still lacks
	// them. It is the index of that snapshot. Only such a replica can be ordered to do without these messages, so that no program
	// can cause the restart that this order needs.
	StalledSnapshot uint64 `json:"stalled_at,omitempty"`

	// The newest message of a stream with one replica, by which the check sees that the stream has begun again.
	NewestSeq uint64 `json:"newest_seq,omitempty"`
	NewestAt  int64  `json:"newest_at,omitempty"`

	WasReplicated bool     `json:"was_replicated,omitempty"` // the stream had several replicas, so its messages may have come from another node
	Reported      []string `json:"reported,omitempty"`       // findings that cannot be repaired, and are not reported again
}

// accountReplica is what a process remembers of a replica of an application account, besides its ledger.
type accountReplica struct {
	isMissing bool // it has no files now; its ledger stays, because the server may yet make the stream again
	wasFound  bool // this process has seen its files

	settings cachedFile[accountConfig]
	index    cachedFile[blockIndex]
	absent   map[int]absentBlock // by number: blocks that the index names, and that may have been removed on purpose
}

// accountConfig is the meta.inf of a stream of an application account.
type accountConfig struct {
	streamConfig
	Created     time.Time `json:"Created"`
	PersistMode string    `json:"persist_mode"`
}

// isRepairable reports whether two other nodes have the stream.
func (l *ledger) isRepairable() bool { return !l.isAppStream() || l.App.Replicas >= stream.Replicas }

// findAccountReplicas updates the replicas of application accounts. groups has the Raft group of each stream that has one, by ID.
// A stream with one replica has none, and a stream in memory has no directory.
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
				s.replicas[id] = &replica{ledger: ledger{Stream: name, Account: account}}
			}
		}
	}
	for id, r := range s.replicas {
		if !r.isAppStream() {
			continue
		}
		r.streamDir = filepath.Join(s.root, r.Account, "streams", r.Stream)
		r.app.isMissing = !found[id]
		r.app.wasFound = r.app.wasFound || found[id]
		r.setGroup(groups[id], s.raftRoot())
	}
	return nil
}

// setGroup gives a replica of an account its Raft group, which a program changes by changing the number of replicas.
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

// forgetLog clears everything in a ledger that depends on the Raft group. The rest stays, because the stream of an
// account keeps its messages when its group changes.
func (l *ledger) forgetLog() {
	l.GroupCreated = time.Time{}
	l.Term = 0
	l.Snapshot = 0
	l.CommittedIndex = 0
	l.Log = nil
	l.SyncedSeq = 0
	l.App.StalledSnapshot = 0
}

// accountReplicas returns the replicas of application accounts that have files. The smallest come first, so that one large stream
// cannot use up the read budget that all of them share.
func (s *Store) accountReplicas() (all []*replica) {
	for _, r := range s.replicas {
		if r.isAppStream() && !r.app.isMissing {
			all = append(all, r)
		}
	}
	slices.SortFunc(all, func(a, b *replica) int {
		return cmp.Or(cmp.Compare(len(a.Blocks), len(b.Blocks)), strings.Compare(a.id(), b.id()))
	})
	return all
}

// replicaOf returns the replica with this ID, or nil if the store has none.
func (s *Store) replicaOf(id string) *replica {
	if r := s.replicas[id]; r != nil && !r.app.isMissing {
		return r
	}
	return nil
}

// reportsAccountDamage reports whether damage in application accounts gets notices. That begins at level 10, because nodes of earlier
// levels know a stream by its name alone. What a crash has left is mended at every level.
func (s *Store) reportsAccountDamage(orders Orders) bool {
	level, _ := strconv.Atoi(s.persistValue("level", "")) // 0 before the first orders
	// Keep the highest level seen: a level never falls, but a service that has just started reports the first level
	// until it has a quorum.
	if int(orders.Level) > level {
		level = int(orders.Level)
		s.persistValue("level", strconv.Itoa(level))
	}
	return stream.Level(level) >= stream.Level10
}
