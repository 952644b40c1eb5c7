package change

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// RefreshForwarders keeps the positions of stopped forwarders, whose bucket drops a record a month after it was last
// written. It rewrites each record that is at least minAge old. The record of a forwarder that was removed, or whose
// user or room is gone, is left to expire.
//
// It does nothing below storage level 13, where older nodes would mistake the write for a running worker.
func RefreshForwarders(ctx context.Context, s *Store, minAge time.Duration) error {
	if s.State().Level < stream.Level13 {
		return nil
	}

	all, err := listAllForwarders(ctx, s)
	if err != nil {
		return err
	}

	var errs []error
	for _, f := range resumableForwarders(s.State(), all) {
		errs = append(errs, refreshForwarder(ctx, s, f, minAge))
	}
	return errors.Join(errs...)
}

// resumableForwarders returns the records in all from which a worker may still continue.
func resumableForwarders(state access.State, all []bus.ForwardInfo) (resumable []bus.ForwardInfo) {
	for _, f := range currentForwarders(state, all) {
		if room, _, _ := state.Room(f.Room); room.Status == bus.RoomActive && !isOrphaned(state, f) {
			resumable = append(resumable, f)
		}
	}
	return resumable
}

// refreshForwarder rewrites f's record, unless it was written within minAge or has changed since f was read.
func refreshForwarder(ctx context.Context, s *Store, f bus.ForwardInfo, minAge time.Duration) error {
	// f.Seen doesn't say when the record was last refreshed.
	key := forwardKey(f.Forward)
	msg, err := s.Last(ctx, stream.Forwards, key)
	if err != nil || msg == nil || s.State().Now.Sub(msg.At) < minAge {
		return err
	}

	a := s.newAttempt()
	defer a.End()
	_, err = a.Write(ctx, stream.Forwards, key, forwarderRecord{f.Forward, f.Seen}, f.Revision)
	if bus.CodeOf(err) == bus.Conflict { // a worker or another node has just written it
		return nil
	}
	return err
}
