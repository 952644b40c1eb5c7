package emptystart

import (
	"context"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// deletionTime is how long a working server must have lacked a replica before its stream counts as deleted. The server also
// removes a replica for a moment when it resets it.
const deletionTime = 10 * time.Second

// Suspect is a replica that may lack messages.
type Suspect struct {
	Stream
	// LastDoubted is the replica's last sequence number when it was known to have all its consumers. It has skipped no later one.
	LastDoubted  uint64
	missingSince time.Time
}

// IsReplaceable reports whether a restart can give the stream a whole replica: two other nodes have it, and its consumers outlast
// the restart.
func (s Suspect) IsReplaceable() bool {
	return s.Config.Replicas == stream.Replicas && s.Config.Storage == "file"
}

// Tracker follows the suspects during one run of a server. The zero value is ready for use; it is not safe for concurrent use.
type Tracker struct {
	Suspects  map[string]Suspect // by ID; the caller deletes those that are whole
	IsListed  bool               // no suspect is added any more, so programs cannot prolong the work
	HasJoined bool               // the server has been given replicas, or needs none

	firstFollowing metaState
	hasMadeAll     bool
}

// Relist makes the next Refresh find the suspects again.
func (t *Tracker) Relist() {
	t.Suspects = nil
	t.IsListed = false
}

// Refresh reads the server. Streams that were created after began are no suspects.
func (t *Tracker) Refresh(ctx context.Context, server *sys.Monitor, began, now time.Time) error {
	before, err := readMeta(ctx, server)
	if err != nil {
		return err
	}
	accounts, err := readAppAccounts(ctx, server)
	if err != nil {
		return err
	}
	needsNoReplica := before.isFollowing() && (len(accounts) == 0 || before.Size > stream.Replicas)
	t.HasJoined = t.HasJoined || needsNoReplica || hasControlReplica(ctx, server)
	t.hasMadeAll = t.hasMadeAll || before.hasMadeAll(t.firstFollowing)
	if !t.firstFollowing.isFollowing() || !before.isFollowing() {
		t.firstFollowing = before
	}
	streams, err := readInterestStreams(ctx, server, accounts)
	if err != nil {
		return err
	}
	after, err := readMeta(ctx, server) // a server that shuts down closes its streams while it still responds
	t.update(streams, err == nil && t.HasJoined && t.hasMadeAll && after.isFollowing(), began, now)
	return nil
}

// update takes a reading of the streams. Unless it is complete, the lack of a stream means nothing.
func (t *Tracker) update(streams map[string]Stream, isComplete bool, began, now time.Time) {
	if !t.IsListed {
		t.IsListed = isComplete
		t.Suspects = map[string]Suspect{}
		for id, s := range streams {
			if s.Created.Before(began) {
				t.Suspects[id] = Suspect{Stream: s, LastDoubted: s.State.LastSeq}
			}
		}
		return
	}
	for id, suspect := range t.Suspects {
		switch s, exists := streams[id]; {
		case exists && s.Created.Equal(suspect.Created):
			if suspect.isMoving() {
				suspect.LastDoubted = s.State.LastSeq
			}
			suspect = Suspect{Stream: s, LastDoubted: suspect.LastDoubted}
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
