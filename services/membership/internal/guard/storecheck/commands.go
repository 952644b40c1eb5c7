package storecheck

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/health/storefault"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file implements the operator's commands for a single replica.

// orderTimeout is how long MarkForQuarantine waits for the other nodes' order.
const orderTimeout = 12 * time.Second

// MarkForQuarantine lets an operator have a replica copied again from the other nodes. It makes the next Check move the
// named stream's replica aside even if it finds no damage. If name is SuspectStreams, it requests a resync of all
// suspect replicas instead.
//
// By default, Check moves only the messages. It also discards the Raft log if the nodes order that, which they do if
// the other replicas are good enough. So while the server is running, MarkForQuarantine waits up to orderTimeout for
// that order. A timeout isn't an error.
func (s *Store) MarkForQuarantine(ctx context.Context, name string) error {
	if meansSuspectStreams(name) {
		return s.requestResync(ctx)
	}

	var marked DamageNotice // stays zero if this node has no such replica
	err := s.updateNotice(ctx, name, func(notice DamageNotice, r *replica) error {
		if r == nil {
			return nil // the server creates a missing replica when it starts
		}
		if !r.isRepairable() {
			return fmt.Errorf("%s has fewer than %d replicas, so this one cannot be replaced", name, stream.Replicas)
		}

		marked = notice.withMark(name, r, s.now().UTC())
		return s.saveNotice(marked)
	})
	if err != nil || marked.State == "" {
		return err
	}
	return s.waitForReplaceOrder(ctx, name, marked)
}

// withMark returns the notice for r, the replica of the named stream, with an operator's request to replace it. n is the
// zero value if the replica has no notice yet.
func (n DamageNotice) withMark(name string, r *replica, now time.Time) DamageNotice {
	if n.State == "" {
		n = DamageNotice{
			Stream: name, Part: PartMessages, What: "an operator has asked for a new copy", Since: now, Created: r.App.Created,
		}
	}
	if n.Held { // its files have already been moved aside
		return n
	}

	n.State = StateInUse // damaged files await repair
	n.Forced = true      // move them aside whatever the check finds
	n.FoundAt = now
	n.ChosenAsSource = false // forget that the stream was once recovered from them
	n.Preserved = false      // and that they were once backed up
	return n
}

// waitForReplaceOrder waits up to orderTimeout until the nodes order the replacement of the named stream's replica, which
// notice describes. It fails only if ctx is canceled.
func (s *Store) waitForReplaceOrder(ctx context.Context, name string, notice DamageNotice) error {
	// If the background check isn't running, no order will come.
	if _, checkedAt, _ := ReadReport(s.reportPath); s.now().Sub(checkedAt) > 2*maxInterval {
		return nil
	}

	const pollInterval = 100 * time.Millisecond
	for waited := time.Duration(0); waited < orderTimeout; waited += pollInterval {
		if s.readOrders().orderFor(name, notice).Action == ActionReplace {
			break
		}
		if err := tick.Pause(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

// Override lets the responding nodes recover the named stream without waiting for an unresponsive node. It fails unless
// this node's replica has been set aside and is waiting for a replacement.
func (s *Store) Override(ctx context.Context, name string) error {
	return s.updateNotice(ctx, name, func(n DamageNotice, _ *replica) error {
		if !n.AwaitsReplacement() {
			return storefault.NotWaiting.Errorf("this node's replica of %s does not wait for another node", name)
		}
		n.OverriddenAt = s.now().UTC()
		return s.saveNotice(n)
	})
}

// Clear deletes the named stream's damage notice and quarantined files. If the replica was kept from running (held)
// until the nodes decide on a repair, it may run again. Clear fails while the server is using damaged files, and does
// nothing if there is no notice. If name is SuspectStreams, it clears the warnings about skipped messages instead.
func (s *Store) Clear(ctx context.Context, name string) error {
	if meansSuspectStreams(name) {
		return s.clearSkips(ctx)
	}

	return s.updateNotice(ctx, name, func(notice DamageNotice, r *replica) error {
		if notice.State == StateInUse && r != nil {
			return storefault.InUse.Errorf("the server still uses the damaged files of %s: systemctl restart unibus-nats", name)
		}

		if r != nil {
			if err := r.releaseHold(); err != nil {
				return err
			}
		}
		return s.removeNotice(name)
	})
}

// RestoreQuarantined undoes a quarantine, by moving a stream's files back into the store. The server must be stopped.
// The files stay in use until MarkForQuarantine or Clear is called.
func (s *Store) RestoreQuarantined(ctx context.Context, name string) error {
	return s.updateNotice(ctx, name, func(notice DamageNotice, r *replica) error {
		return s.restoreQuarantined(name, notice, r)
	})
}

// restoreQuarantined moves the quarantined files of the named stream back into its replica r, which is nil if the store
// has none. The store must be locked.
func (s *Store) restoreQuarantined(name string, notice DamageNotice, r *replica) error {
	// Choose the files. If the replica is waiting to be replaced, take those that were moved aside for that.
	// Otherwise take those from the first time that it was damaged.
	dir := firstDamageDir
	if notice.AwaitsReplacement() {
		dir = notice.Copy.Dir
	}

	// A directory that can't be read lists no files, so that error is reported here too.
	files, err := listDir(s.quarantineDir(name, dir))
	if r == nil || len(files) == 0 {
		return errors.Join(fmt.Errorf("this node has no quarantined files for %s", name), err)
	}

	// Record that the old files are in use again, and cancel any repair that is in progress.
	notice.State = StateRestored
	notice.Forced = false
	notice.ChosenAsSource = false
	notice.Copy = QuarantinedCopy{}
	notice.Held = false
	if err := s.saveNotice(notice); err != nil {
		return err
	}

	// The Raft log is restored too if it is among the files.
	withLog := slices.ContainsFunc(files, func(file string) bool { return strings.HasPrefix(file, "raft-") })

	// Let the server run the replica again, in case it was kept stopped.
	if err := r.releaseHold(); err != nil {
		return err
	}

	// The log and the messages belong together, so don't mix old and new. storePaths lists their places in the
	// store. Move whatever is there now to a spare directory (partialDir), and then move the quarantined files into
	// those places.
	storePaths := r.movedPaths(withLog)
	if err := errors.Join(s.moveAside(name, storePaths, partialDir), s.moveBack(name, storePaths, dir)); err != nil {
		return err
	}

	// Reset the saved state, which describes the files that were just moved away.
	r.forgetFiles(withLog)
	return errors.Join(s.saveLedger(r), os.Remove(s.quarantineDir(name, dir)))
}

// updateNotice locks the store and calls update with the named stream's damage notice and replica. The notice is the
// zero value if there is none, and the replica is nil if the store has none. update must save any changes itself.
//
// The stream may have changed since the notice was written, so the notice is first brought up to date.
func (s *Store) updateNotice(ctx context.Context, name string, update func(DamageNotice, *replica) error) error {
	if !IsValidStreamName(name) && !IsAccountStream(name) {
		return fmt.Errorf("%q is not the name of a stream", name)
	}

	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	if err := s.findReplicas(); err != nil {
		return err
	}
	notices, err := s.notices()
	if err != nil {
		return err
	}

	r := s.replicaOf(name)

	// Without a replica, or for one of unibus's own streams, that only means dropping the repair from the notice if the
	// stream was deleted or recreated.
	if r == nil || !r.isAppStream() {
		return update(s.noticeForGroup(notices[name], r), r)
	}

	// An application may also have scaled its stream. To get the current number of replicas, run just the first step of
	// an inspection. It stores the number in nextLedger, as 0 if the scaling hasn't finished.
	current := &inspection{replica: r, now: s.now()}
	if _, err := current.readAccountConfig(); err != nil {
		return err
	}
	r.App.Replicas = current.nextLedger.App.Replicas

	// Adjust the notice to a stream that was recreated, or has too few replicas for a repair.
	notice, _ := s.noticeForStream(notices[name], r)
	return update(notice, r)
}
