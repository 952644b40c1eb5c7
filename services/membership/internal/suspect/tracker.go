package suspect

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/storecheck"
)

// deletionTime is how long a working server must have lacked a replica before its stream counts as deleted. The server also
// removes a replica for a moment when it resets it.
const deletionTime = 10 * time.Second

// Suspect is a replica that is in doubt.
type Suspect struct {
	Stream
	Since time.Time
	// LastDoubted is the last sequence number that the replica may lack.
	LastDoubted uint64
	// IsPrepared is set for a new copy that has had its settings and consumers from its first message on.
	IsPrepared bool
	// Lacking is where its counts have shown a loss. It is zero if the replica is only presumed to be short.
	Lacking SeqRange

	missingSince time.Time
	verdict      Verdict
	judgedAt     time.Time
}

// IsShort reports whether the counts have shown a loss.
func (s Suspect) IsShort() bool { return s.Lacking.Last > 0 }

// IsReplaceable reports whether a restart can give the stream a whole replica: two other nodes have it, and its settings and
// consumers outlast the restart.
func (s Suspect) IsReplaceable() bool {
	return s.Config.Replicas == stream.Replicas && s.Config.Storage == "file"
}

// Tracker follows the suspects of a node. The zero value is ready for use; it is not safe for concurrent use.
type Tracker struct {
	Suspects  map[string]Suspect // by ID; the caller deletes those that are whole
	IsListed  bool               // no suspect is presumed any more, so programs cannot prolong the work
	HasJoined bool               // the server has been given replicas, or needs none

	firstFollowing metaState
	hasMadeAll     bool
}

// Restart makes the next Refresh list the suspects of a new run of the server. Those that were found short stay so.
func (t *Tracker) Restart() {
	maps.DeleteFunc(t.Suspects, func(_ string, s Suspect) bool { return !s.IsShort() })
	*t = Tracker{Suspects: t.Suspects}
}

// Relist makes the next Refresh list the suspects again, because the store has replaced some.
func (t *Tracker) Relist(replaced []string) {
	maps.DeleteFunc(t.Suspects, func(id string, s Suspect) bool { return !s.IsShort() || slices.Contains(replaced, id) })
	t.IsListed = false
}

// MarkShort puts a replica in doubt because it lacks these messages, or adds them to its doubt.
func (t *Tracker) MarkShort(s Stream, lacking SeqRange, now time.Time) {
	suspect := t.Suspects[s.ID()]
	if !suspect.IsShort() {
		suspect.Lacking = lacking
	}
	if suspect.Since.IsZero() || suspect.IsPrepared {
		suspect.Since = now
	}
	suspect.Stream = s
	suspect.IsPrepared = false
	suspect.Lacking = SeqRange{First: min(suspect.Lacking.First, lacking.First), Last: max(suspect.Lacking.Last, lacking.Last)}
	suspect.LastDoubted = max(suspect.LastDoubted, lacking.Last)
	if t.Suspects == nil {
		t.Suspects = map[string]Suspect{}
	}
	t.Suspects[s.ID()] = suspect
}

// Refresh reads the suspects from the server. It returns them, the streams with these IDs and the others of their accounts.
func (t *Tracker) Refresh(ctx context.Context, server *sys.Monitor, store storecheck.Doubts, ids []string, now time.Time) (map[string]Stream, error) {
	t.IsListed = t.IsListed || !store.IsRepairing()
	if t.IsListed && len(t.Suspects)+len(ids) == 0 {
		return nil, nil
	}
	before, err := readMeta(ctx, server)
	if err != nil {
		return nil, err
	}
	accounts, err := readAccounts(ctx, server)
	if err != nil {
		return nil, err
	}
	hasOnlyRooms := len(accounts) == 1
	needsNoReplica := before.isFollowing() && (hasOnlyRooms || before.Size > stream.Replicas)
	t.HasJoined = t.HasJoined || needsNoReplica || !store.IsEmptyStart() || hasControlReplica(ctx, server)
	t.hasMadeAll = t.hasMadeAll || before.hasMadeAll(t.firstFollowing)
	if !t.firstFollowing.isFollowing() || !before.isFollowing() {
		t.firstFollowing = before
	}
	if t.IsListed {
		accounts = accountsOf(slices.AppendSeq(slices.Clone(ids), maps.Keys(t.Suspects)), accounts)
	}
	streams, err := readDetails(ctx, server, accounts)
	if err != nil {
		return nil, err
	}
	after, err := readMeta(ctx, server) // a server that shuts down closes its streams while it still responds
	t.update(streams, err == nil && t.HasJoined && t.hasMadeAll && after.isFollowing(), store, now)
	return streams, nil
}

// accountsOf returns those of the accounts that have one of the streams.
func accountsOf(ids, natsAccounts []string) []string {
	isWanted := map[string]bool{}
	for _, id := range ids {
		isWanted[natsAccountOf(id)] = true
	}
	return slices.DeleteFunc(natsAccounts, func(account string) bool { return !isWanted[account] })
}

// update takes a reading of the streams. Unless it is complete, the lack of a stream means nothing.
func (t *Tracker) update(streams map[string]Stream, isComplete bool, store storecheck.Doubts, now time.Time) {
	if !t.IsListed {
		t.list(streams, store, now)
		t.IsListed = isComplete
	}
	for id, suspect := range t.Suspects {
		switch s, exists := streams[id]; {
		case exists && s.Created.Equal(suspect.Created):
			if suspect.isMoving() {
				suspect.LastDoubted = s.State.LastSeq
			}
			suspect.Stream = s
			suspect.missingSince = time.Time{}
		case !isComplete || suspect.missingSince.IsZero():
			suspect.missingSince = now
			suspect.Group.Leader = ""
			suspect.Consumers = nil
		case now.Sub(suspect.missingSince) >= deletionTime:
			delete(t.Suspects, id)
			continue
		}
		t.Suspects[id] = suspect
	}
}

// list presumes doubts: about each new copy, and after an empty start about each interest stream that is older than the store. Such
// a replica has skipped no message after the one at which the server was known to have all its consumers.
func (t *Tracker) list(streams map[string]Stream, store storecheck.Doubts, now time.Time) {
	suspects := map[string]Suspect{}
	for id, s := range streams {
		isOlderThanStore := store.At.IsZero() || s.Created.Before(store.At)
		mayHaveSkipped := store.IsEmptyStart() && s.HasInterestRetention() && isOlderThanStore
		suspect := Suspect{Stream: s, Since: now, LastDoubted: s.State.LastSeq}
		suspect.IsPrepared = suspect.IsReplaceable() && slices.Contains(store.Prepared, id)
		if mayHaveSkipped || suspect.IsPrepared {
			suspects[id] = suspect
		}
	}
	for id, s := range t.Suspects {
		if s.IsShort() {
			suspects[id] = s
		}
	}
	t.Suspects = suspects
}
