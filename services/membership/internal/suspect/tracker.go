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

// deletionTime is how long a working server must be without a replica before its stream counts as deleted. The server
// also removes a replica briefly when it resets it.
const deletionTime = 10 * time.Second

// Suspect is a local replica that is, or may be, missing messages.
type Suspect struct {
	Stream
	Since time.Time
	// LastSuspectSeq is the highest sequence number that the replica may be missing.
	LastSuspectSeq uint64
	// IsSafeCopy is set for a new copy that had its settings and consumers before it received its first message.
	IsSafeCopy bool
	// LostRange is where the counts have shown a loss. It is zero if a loss is only presumed.
	LostRange SeqRange

	unlistedSince time.Time // since when the server hasn't listed the replica
	verdict       Verdict
	judgedAt      time.Time
}

// HasConfirmedLoss reports whether the counts have shown a loss.
func (s Suspect) HasConfirmedLoss() bool { return s.LostRange.Last > 0 }

// IsReplaceable reports whether a restart can give the stream a complete replica. That requires two peers to copy from,
// and file storage, so that the settings and consumers survive the restart.
func (s Suspect) IsReplaceable() bool {
	return s.Config.Replicas == stream.Replicas && s.Config.Storage == "file"
}

// Tracker maintains a node's list of suspects. The zero value is ready for use. It is not safe for concurrent use.
type Tracker struct {
	Suspects       map[string]Suspect // by stream ID; the caller deletes those that are complete
	IsListComplete bool               // no more suspects will be presumed, so applications can't prolong the resync
	HasJoined      bool               // the server has been assigned its replicas, or needs none

	firstActiveMeta metaState // the state of the meta group when it last became active
	hasCreatedAll   bool      // the server has created all streams and consumers that it knew of then
}

// ResetForNewServer makes the next Refresh list the suspects again after the server has restarted. Suspects with a
// confirmed loss are kept.
func (t *Tracker) ResetForNewServer() {
	maps.DeleteFunc(t.Suspects, func(_ string, s Suspect) bool { return !s.HasConfirmedLoss() })
	*t = Tracker{Suspects: t.Suspects}
}

// Relist makes the next Refresh list the suspects again, because the store check has replaced some replicas. Suspects
// with a confirmed loss are kept, unless their IDs are in replaced.
func (t *Tracker) Relist(replaced []string) {
	maps.DeleteFunc(t.Suspects, func(id string, s Suspect) bool { return !s.HasConfirmedLoss() || slices.Contains(replaced, id) })
	t.IsListComplete = false
}

// MarkMissingMessages records that the local replica of s is missing messages in the given range. It makes the replica
// a suspect, or widens the range if it already is one.
func (t *Tracker) MarkMissingMessages(s Stream, missing SeqRange, now time.Time) {
	suspect := t.Suspects[s.ID()]
	if !suspect.HasConfirmedLoss() {
		suspect.LostRange = missing
	}

	// Since is when the suspicion began. A safe copy was only due for a routine check, so its suspicion begins now.
	if suspect.Since.IsZero() || suspect.IsSafeCopy {
		suspect.Since = now
	}

	suspect.Stream = s
	suspect.IsSafeCopy = false
	suspect.LostRange = SeqRange{
		First: min(suspect.LostRange.First, missing.First),
		Last:  max(suspect.LostRange.Last, missing.Last),
	}
	suspect.LastSuspectSeq = max(suspect.LastSuspectSeq, missing.Last)

	if t.Suspects == nil {
		t.Suspects = map[string]Suspect{}
	}
	t.Suspects[s.ID()] = suspect
}

// Refresh polls the local server and updates the list of suspects (replicas that may be missing messages). It returns
// the details of the streams that it fetched, by ID: those of every account that has a suspect or one of extraIDs, or
// of all accounts while the list is incomplete.
func (t *Tracker) Refresh(
	ctx context.Context, server *sys.Monitor, resync storecheck.ResyncState, extraIDs []string, now time.Time,
) (map[string]Stream, error) {
	// Replicas are suspected without evidence only while the node resyncs from its peers. Otherwise there is nothing to
	// add to the list.
	t.IsListComplete = t.IsListComplete || !resync.IsResyncing()
	if t.IsListComplete && len(t.Suspects)+len(extraIDs) == 0 {
		return nil, nil
	}

	meta, err := readMeta(ctx, server)
	if err != nil {
		return nil, err
	}
	accounts, err := readAccounts(ctx, server)
	if err != nil {
		return nil, err
	}

	// The server's list of streams is complete only once it has been assigned its replicas (HasJoined) and has created
	// them all (hasCreatedAll). It may need no replica if there is only the rooms' account, or if the cluster has more
	// servers than a stream has replicas.
	hasOnlyRooms := len(accounts) == 1
	needsNoReplica := meta.isActive() && (hasOnlyRooms || meta.Size > stream.Replicas)
	t.HasJoined = t.HasJoined || needsNoReplica || !resync.IsEmptyStart() || hasControlReplica(ctx, server)
	t.hasCreatedAll = t.hasCreatedAll || meta.hasCreatedAll(t.firstActiveMeta)

	// Remember the state of the meta group when it became active. hasCreatedAll is judged against that state.
	if !t.firstActiveMeta.isActive() || !meta.isActive() {
		t.firstActiveMeta = meta
	}

	if t.IsListComplete {
		accounts = accountsWithStreams(slices.AppendSeq(slices.Clone(extraIDs), maps.Keys(t.Suspects)), accounts)
	}
	streams, err := readDetails(ctx, server, accounts)
	if err != nil {
		return nil, err
	}

	// A server that is shutting down closes its streams while it still responds, so check its state again.
	metaAfter, err := readMeta(ctx, server)
	t.update(streams, err == nil && t.HasJoined && t.hasCreatedAll && metaAfter.isActive(), resync, now)
	return streams, nil
}

// accountsWithStreams filters natsAccounts, in place, to the accounts that own one of the streams.
func accountsWithStreams(streamIDs, natsAccounts []string) []string {
	isWanted := map[string]bool{}
	for _, id := range streamIDs {
		isWanted[natsAccountOf(id)] = true
	}
	return slices.DeleteFunc(natsAccounts, func(account string) bool { return !isWanted[account] })
}

// update refreshes the suspects (replicas that may be missing messages) from a new poll of the server's streams. It
// drops those whose stream has been absent for deletionTime, and so was deleted. listsAllStreams is true if the poll is
// known to be complete. Otherwise a stream's absence means nothing.
func (t *Tracker) update(streams map[string]Stream, listsAllStreams bool, resync storecheck.ResyncState, now time.Time) {
	if !t.IsListComplete {
		t.list(streams, resync, now) // the server may not have reported all streams yet, so build the list again
		t.IsListComplete = listsAllStreams
	}

	for id, suspect := range t.Suspects {
		switch current, exists := streams[id]; {
		case exists && current.Created.Equal(suspect.Created):
			// A replica that is being moved may not have its consumers yet, so its newest messages are in question too.
			if suspect.isMoving() {
				suspect.LastSuspectSeq = current.State.LastSeq
			}
			suspect.Stream = current
			suspect.unlistedSince = time.Time{}
		case !listsAllStreams || suspect.unlistedSince.IsZero():
			// The stream is absent or was recreated. Start the deletion timer, or restart it if the poll may be
			// incomplete. Also forget the stream's leader and consumers.
			suspect.unlistedSince = now
			suspect.Group.Leader = ""
			suspect.Consumers = nil
		case now.Sub(suspect.unlistedSince) >= deletionTime:
			delete(t.Suspects, id)
			continue
		}
		t.Suspects[id] = suspect
	}
}

// list rebuilds t.Suspects with the replicas that must be compared with their peers even though no loss has been seen.
// These are:
//
//   - The replicas in resync.SafeCopies, which were newly copied with their consumers already in place.
//   - After a start with an empty store, each interest stream that is older than the store. Its replica may have
//     dropped messages because it didn't have its consumers yet.
//
// Suspects with a confirmed loss are kept.
func (t *Tracker) list(streams map[string]Stream, resync storecheck.ResyncState, now time.Time) {
	suspects := map[string]Suspect{}
	for id, s := range streams {
		isOlderThanStore := resync.At.IsZero() || s.Created.Before(resync.At)
		mayHaveSkipped := resync.IsEmptyStart() && s.HasInterestRetention() && isOlderThanStore

		// Once the server is known to have all its consumers, it drops no more messages. So only those up to the
		// current LastSeq are in question.
		suspect := Suspect{Stream: s, Since: now, LastSuspectSeq: s.State.LastSeq}
		suspect.IsSafeCopy = suspect.IsReplaceable() && slices.Contains(resync.SafeCopies, id)
		if mayHaveSkipped || suspect.IsSafeCopy {
			suspects[id] = suspect
		}
	}

	for id, s := range t.Suspects {
		if s.HasConfirmedLoss() {
			suspects[id] = s
		}
	}

	t.Suspects = suspects
}
