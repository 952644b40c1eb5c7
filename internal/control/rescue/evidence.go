package rescue

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// This file brings a backup's users, rooms and members up to date before they are restored, so that the restore doesn't
// bring back access that was removed later.

// Evidence is what a cluster still knows about its records after it has lost them.
type Evidence struct {
	States     []NodeState
	IsPartial  bool             // the operator has left out a state backup, which may be the newest
	Log        []bus.AuditEntry // the audit log's access changes since the backup, oldest first
	LogCreated time.Time        // when that log began
}

// Update describes how Evidence has changed the records of a backup.
type Update struct {
	Current   bool          `json:"current" doc:"True if the state backups of at least two nodes show that no later access change is missing."`
	NodeState string        `json:"node_state,omitempty" doc:"The name of the nodes' state backup, if it had newer users, rooms or members than the backup."`
	Ended     []EndedAccess `json:"ended,omitempty" doc:"Access that the backup contains, but that the restore doesn't bring back because it was removed later."`
}

// EndedAccess is access in a backup that a restore leaves out.
type EndedAccess struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

// UpdatedBy returns a copy of s with the newest users, rooms and members that e shows.
//
// The nodes' state backups replace the records outright. The audit log covers any time after them, but it only describes
// changes, and may have missed some. So it takes away whatever a change may have removed, and never makes the result
// Current.
func (s *Snapshot) UpdatedBy(e Evidence) (*Snapshot, Update) {
	var update Update
	records := s.accessRecords()
	at, level := s.At, s.Level

	later := s.laterStates(e.States, records)
	hasChanged := false
	for _, state := range later {
		hasChanged = records.overwriteWith(state) || hasChanged
		level = max(level, state.Level)
	}
	if len(later) > 0 {
		newest := later[len(later)-1]
		update.Current = !e.IsPartial && countNodes(later, newest.Created) > stream.Replicas/2
		if hasChanged {
			update.NodeState = newest.Name()
			at = newest.At
		}
	}

	revoked := records.keepRevocations(e.States)
	logged := records.applyLog(e, s.newestPosition(later), update.Current)
	update.Ended = append(revoked, logged...)
	update.Current = update.Current && len(logged) == 0 // nodes that have missed one change may have missed more

	updated := s.withAccessRecords(records)
	updated.At, updated.Level = at, level
	return updated, update
}

// laterStates returns the state backups that continue the history of s, oldest first. records are those of s.
//
// These are the state backups of its own users stream, and of the streams that replaced it on the same nodes. Nodes that
// never had that stream prove nothing: a standby cluster has a later stream too, but may have been restored from an
// earlier backup.
func (s *Snapshot) laterStates(states []NodeState, records accessRecords) (later []NodeState) {
	origin := slices.IndexFunc(states, func(state NodeState) bool { return s.isFromStreamOf(state, records) })
	if origin < 0 {
		return nil
	}

	created, revision := states[origin].Created, s.lastAccessRevision()
	for _, state := range states {
		isSameStream := state.Created.Equal(created) && state.LastRevision() >= revision
		isSuccessor := state.Created.After(created) && records.sharesUserWith(state)
		if isSameStream || isSuccessor {
			later = append(later, state)
		}
	}
	slices.SortFunc(later, func(a, b NodeState) int {
		return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.LastRevision(), b.LastRevision()))
	})
	return later
}

// isFromStreamOf reports whether s, which has these records, was taken from the same users stream as state.
func (s *Snapshot) isFromStreamOf(state NodeState, records accessRecords) bool {
	if created := s.Part(PartUsers).Created; !created.IsZero() {
		return created.Equal(state.Created)
	}

	// The copy that a repair saves doesn't name its stream.
	return slices.ContainsFunc(state.Records, func(r stream.Record) bool {
		saved := records[r.Key]
		return saved.Revision == r.Revision && saved.At.Sub(r.At).Abs() < time.Millisecond && sameValue(saved, r)
	})
}

// lastAccessRevision returns the newest revision of the users stream in s. Early releases kept rooms and members in
// streams of their own.
func (s *Snapshot) lastAccessRevision() (last uint64) {
	for _, name := range accessParts {
		if part := s.Part(name); part.Stream == s.Part(PartUsers).Stream {
			last = max(last, lastRevision(part.Records))
		}
	}
	return last
}

// newestPosition returns how far the history reaches that s and the later state backups cover.
func (s *Snapshot) newestPosition(later []NodeState) logPosition {
	if len(later) == 0 {
		return logPosition{s.At, s.lastAccessRevision()}
	}
	newest := later[len(later)-1]
	return logPosition{newest.At, newest.LastRevision()}
}

// countNodes returns how many nodes have a state backup of the stream that was created at the given time.
func countNodes(states []NodeState, created time.Time) int {
	nodes := map[string]bool{}
	for _, state := range states {
		if state.Created.Equal(created) {
			nodes[state.Node] = true
		}
	}
	return len(nodes)
}

// sharesUserWith reports whether state has one of these users. A cluster that was set up again with the same admin key
// doesn't, because that admin was created at another time.
func (records accessRecords) sharesUserWith(state NodeState) bool {
	return slices.ContainsFunc(state.Records, func(r stream.Record) bool {
		ours, isOurs := userIn(records[r.Key])
		if !isOurs {
			return false
		}
		theirs, isTheirs := userIn(r)
		return isTheirs && ours.CreatedAt.Equal(theirs.CreatedAt)
	})
}

// overwriteWith replaces records with those of a later state backup, and reports whether that changed any. It keeps the
// records that state lacks, because its stream may have been restored only in part.
func (records accessRecords) overwriteWith(state NodeState) (hasChanged bool) {
	missing := maps.Clone(records)
	takenNames := map[bus.Handle]bool{}
	for _, r := range state.Records {
		delete(missing, r.Key)
		if u, isUser := userIn(r); isUser {
			takenNames[u.Handle] = true
		}

		old, exists := records[r.Key]
		isSameInvite := access.IsInviteKey(r.Key) && old.Revision == r.Revision // state only lacks its secret
		if !exists || (!sameValue(old, r) && !isSameInvite && !isRevokedUser(old)) {
			records[r.Key] = r
			hasChanged = true
		}
	}

	// An earlier restore left these users out, because their usernames were taken.
	for key, r := range missing {
		if u, isUser := userIn(r); isUser && u.Status != bus.Revoked && takenNames[u.Handle] {
			delete(records, key)
		}
	}
	return hasChanged
}

func isRevokedUser(r stream.Record) bool {
	u, isUser := userIn(r)
	return isUser && u.Status == bus.Revoked
}

// keepRevocations revokes the keys that any of the state backups has as revoked. A revocation is final, so it doesn't
// matter which is newer.
func (records accessRecords) keepRevocations(states []NodeState) (ended []EndedAccess) {
	for _, state := range states {
		for _, r := range state.Records {
			if !isRevokedUser(r) {
				continue
			}
			if what := records.revoke(r.Key, r.At); what != "" {
				ended = append(ended, EndedAccess{what, "the state backup " + state.Name() + " has that key as revoked"})
			}
		}
	}
	return ended
}

// AddsAccessTo reports whether s has a user, room or membership that a cluster with the records live is missing. live must
// keep raw records.
func (s *Snapshot) AddsAccessTo(live access.State) bool {
	missing := s.accessRecords()
	for r := range live.Raw() {
		delete(missing, r.Key)
	}
	for _, r := range missing {
		if r.Value != nil {
			return true
		}
	}
	return false
}
