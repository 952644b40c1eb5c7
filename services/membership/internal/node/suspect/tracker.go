package suspect

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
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

	metaWhenActivated metaState // the state of the meta group when it last became active
	hasCreatedAll     bool      // the server has created all streams and consumers that it knew of then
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

// MarkMissingMessages records that the local replica of s is missing messages in the given range, which makes it a
// suspect with a confirmed loss. If a loss was already confirmed, the range is widened: 10-20 and 30-40 become 10-40.
func (t *Tracker) MarkMissingMessages(s Stream, missing SeqRange, now time.Time) {
	suspect := t.Suspects[s.ID()]

	// For the first loss, start from the new range. Merging it with the zero range below would make First 0.
	if !suspect.HasConfirmedLoss() {
		suspect.LostRange = missing
	}

	// Since is when the suspicion began. A safe copy is a freshly copied replica that is listed only to be verified, so
	// for it the suspicion begins now.
	if suspect.Since.IsZero() || suspect.IsSafeCopy {
		suspect.Since = now
	}

	suspect.Stream = s
	suspect.IsSafeCopy = false

	// Merge the new range with the known one.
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

// Refresh polls the local server and updates the list of suspects (replicas that may be missing messages). While a
// resync is running, it keeps rebuilding that list until the server has created all its streams.
//
// It returns the streams that it fetched, by ID, with their settings and consumers. extraIDs names other streams whose
// details the caller needs. Refresh fetches every account that has a suspect or one of extraIDs, or all accounts while
// the list is incomplete.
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

	t.trackStartup(ctx, server, resync, meta, len(accounts))

	if t.IsListComplete {
		accounts = accountsWithStreams(slices.AppendSeq(slices.Clone(extraIDs), maps.Keys(t.Suspects)), accounts)
	}
	streams, err := readDetails(ctx, server, accounts)
	if err != nil {
		return nil, err
	}

	// A server that is shutting down closes its streams while it still responds, so check its state again.
	metaAfter, err := readMeta(ctx, server)
	isPollComplete := err == nil && t.HasJoined && t.hasCreatedAll && metaAfter.isActive()
	t.update(streams, isPollComplete, resync, now)
	return streams, nil
}

// trackStartup updates the two flags that must be set before the server's list of streams is complete. Each stays set
// once it is true. accountCount is the number of the server's accounts, which always includes that of the rooms.
func (t *Tracker) trackStartup(
	ctx context.Context, server *sys.Monitor, resync storecheck.ResyncState, meta metaState, accountCount int,
) {
	// A server that started empty must have been assigned its replicas. Normally a replica of a control-plane stream
	// shows that. Don't wait for one if there are no application accounts, or if the cluster is so large that this server
	// may never get one.
	hasOnlyRooms := accountCount == 1
	needsNoReplica := meta.isActive() && (hasOnlyRooms || meta.Size > stream.Replicas)
	t.HasJoined = t.HasJoined || needsNoReplica || !resync.IsEmptyStart() || hasControlReplica(ctx, server)

	// The server must also have created the streams and consumers in the meta log, the Raft log that lists them. The
	// target is the log as it was when the server became a working (active) member of the meta group.
	t.hasCreatedAll = t.hasCreatedAll || meta.hasAppliedLogOf(t.metaWhenActivated)

	// Keep that target fixed for as long as the server stays active.
	if !t.metaWhenActivated.isActive() || !meta.isActive() {
		t.metaWhenActivated = meta
	}
}

// accountsWithStreams filters natsAccounts, in place, to the accounts that own one of the streams.
func accountsWithStreams(streamIDs, natsAccounts []string) []string {
	isWanted := map[string]bool{}
	for _, id := range streamIDs {
		isWanted[natsAccountOf(id)] = true
	}
	return slices.DeleteFunc(natsAccounts, func(account string) bool { return !isWanted[account] })
}

// update applies a new poll of the server's streams to the suspects (replicas that may be missing messages). It
// refreshes each suspect's details, and drops a suspect whose stream has been absent for deletionTime, and so was
// deleted.
//
// isPollComplete is true if the server is known to have created all its streams. Otherwise a stream's absence means
// nothing.
func (t *Tracker) update(streams map[string]Stream, isPollComplete bool, resync storecheck.ResyncState, now time.Time) {
	// Rebuild the list of suspects from each poll, up to and including the first complete one.
	if !t.IsListComplete {
		t.list(streams, resync, now)
		t.IsListComplete = isPollComplete
	}

	for id, suspect := range t.Suspects {
		switch current, exists := streams[id]; {
		case exists && current.Created.Equal(suspect.Created):
			// Messages up to LastSuspectSeq are in question. A replica that is being moved to this node may not have
			// its consumers yet, and so may still be dropping messages as unwanted. Extend the range to its newest
			// message.
			if suspect.isMoving() {
				suspect.LastSuspectSeq = current.State.LastSeq
			}
			suspect.Stream = current
			suspect.unlistedSince = time.Time{}
		case !isPollComplete || suspect.unlistedSince.IsZero():
			// The stream is absent or was recreated. Start the deletion timer, or restart it if the poll may be
			// incomplete.
			suspect.unlistedSince = now

			// The last known leader and consumers are out of date. Without a known leader, the suspect isn't replaced.
			suspect.Group.Leader = ""
			suspect.Consumers = nil
		case now.Sub(suspect.unlistedSince) >= deletionTime:
			delete(t.Suspects, id)
			continue
		}
		t.Suspects[id] = suspect
	}
}

// list rebuilds t.Suspects, the list of replicas that must be compared with their peers. There are three kinds:
//
//   - After a start with an empty store, each interest stream that existed before. The server copies messages before it
//     creates consumers, so it may have dropped some as unwanted.
//   - The replicas that a resync has just copied again (resync.SafeCopies). They should be complete, but that must be
//     verified before the resync can finish.
//   - Earlier suspects whose loss has been confirmed.
func (t *Tracker) list(streams map[string]Stream, resync storecheck.ResyncState, now time.Time) {
	suspects := map[string]Suspect{}
	for id, s := range streams {
		// resync.At is when the store was last empty, or zero if that is unknown.
		isOlderThanStore := resync.At.IsZero() || s.Created.Before(resync.At)
		mayHaveSkipped := resync.IsEmptyStart() && s.HasInterestRetention() && isOlderThanStore

		// Only the messages up to the current LastSeq are in question. The caller repeats this call until the server
		// has created all its consumers, and from then on the server drops no more messages.
		suspect := Suspect{Stream: s, Since: now, LastSuspectSeq: s.State.LastSeq}
		suspect.IsSafeCopy = suspect.IsReplaceable() && slices.Contains(resync.SafeCopies, id) // replaceable: it has three replicas, stored in files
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
