package change

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// HoldRoom notes what the stream of an archived room reserves, after it was reduced to that.
func HoldRoom(ctx context.Context, s *Store, id bus.RoomID, bytes int64) error {
	_, err := s.retried(ctx, string(id), func(a *Attempt) (Result, error) {
		r, rev, _ := a.State().Room(id)
		if r.Status != bus.RoomArchived || r.Purged || r.Holds == bytes || a.State().Level < 7 {
			return Result{}, nil
		}
		r.Holds = bytes
		res, err := a.change(ctx, access.RoomKey(id), r, expectation{revision: rev})
		return res, raced(err)
	})
	return err
}

// PurgeDue marks the messages and files of an archived room for removal, if the time has come
// that its owners have set. They may have changed it a moment ago: then the error is Conflict.
func PurgeDue(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return s.retried(ctx, string(id), func(a *Attempt) (Result, error) {
		r, rev, _ := a.State().Room(id)
		if at := r.PurgeAt(); at == nil || a.now().Before(*at) {
			return Result{}, bus.E(bus.Conflict, "room %s keeps what it has stored", id)
		}
		r.Purged = true
		res, err := a.change(ctx, access.RoomKey(id), r, expectation{revision: rev})
		res.What = fmt.Sprintf("purged room %s", id)
		return res, raced(err)
	})
}

// mayKeep refuses a retention that the cluster cannot store yet.
func mayKeep(now access.State, keep bus.Retention) error {
	if keep.ArchivedSeconds == 0 {
		return nil
	}
	return requireLevel(now, stream.Level7, "rooms that are purged by themselves need")
}

// MayGrow refuses to make a plain room durable that cannot become it.
func MayGrow(now access.State, was bus.Room, p bus.RoomPatch) error {
	if !p.Durable || was.Durable {
		return nil
	}
	if now.Level < 7 {
		return bus.E(bus.Conflict, "a plain room becomes durable in a cluster of level 7, and this one has level %d", now.Level).WithHint("unibusctl cluster rollout finish")
	}
	return mustBeOpen(now, was.ID)
}

// patchedRoom returns a room after a change. Of an archived room only the time can change after
// which its messages and files are deleted.
func patchedRoom(now access.State, was bus.Room, p bus.RoomPatch) (bus.Room, error) {
	r, err := p.Apply(was)
	if err = cmp.Or(err, MayGrow(now, was, p), mayRestrictQueues(now, r.RestrictQueues)); err == nil && r.Durable && !was.Durable {
		r.DurableSince, r.ReservedQueue = stampOf(now), now.Level >= stream.Level8
	}
	if err != nil || was.Status == bus.RoomActive {
		return r, err
	}
	later, same := r.Retention, was.Retention.Filled()
	same.ArchivedSeconds = later.ArchivedSeconds
	if was.Purged || later.Filled() != same || r.Description != was.Description || r.GrantTo != was.GrantTo ||
		r.RestrictQueues != was.RestrictQueues {
		return was, mustBeOpen(now, was.ID)
	}
	was.Retention.ArchivedSeconds = later.ArchivedSeconds
	if at := was.PurgeAt(); at != nil && at.Before(now.Now) {
		return was, bus.E(bus.Conflict, "room %s was archived on %s, so that would delete its messages and files at once", was.ID, was.ArchivedAt.Format(time.DateOnly)).
			WithHint("a longer time; or, to delete them now: unibusctl room archive %s --messages purge", was.ID)
	}
	return was, nil
}
