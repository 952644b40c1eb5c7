package storecheck

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/internal/storefault"
)

// This file implements the operator's commands for a single replica.

// orderTimeout is how long MarkForQuarantine waits for the other nodes' order.
const orderTimeout = 12 * time.Second

// MarkForQuarantine makes the next Check move the named stream's replica aside even if it finds no damage, so that the
// server copies the stream again. If name is SuspectStreams, it requests a resync of all suspect replicas instead.
//
// While the server is running, it waits up to orderTimeout for the nodes to order that the Raft log be replaced too.
// They do so only if they can do without this replica. A timeout isn't an error.
func (s *Store) MarkForQuarantine(ctx context.Context, name string) error {
	if meansSuspectStreams(name) {
		return s.requestResync(ctx)
	}

	var marked DamageNotice
	err := s.updateNotice(ctx, name, func(notice DamageNotice, r *replica) error {
		if r == nil {
			return nil // the server creates a missing replica when it starts
		}
		if r.isAppStream() && !s.reportsAccountDamage(s.readOrders()) {
			return fmt.Errorf("a replica of %s cannot be replaced before level %d of the storage format", name, stream.Level10)
		}
		if !r.isRepairable() {
			return fmt.Errorf("%s has fewer than %d replicas, so this one cannot be replaced", name, stream.Replicas)
		}

		now := s.now().UTC()
		if notice.State == "" {
			notice = DamageNotice{
				Stream: name, Part: PartMessages, What: "an operator has asked for a new copy", Since: now, Created: r.App.Created,
			}
		}

		// Mark the files as damaged and in use, so that the next check quarantines them whatever it finds. Forget any
		// earlier recovery from them. Skip this for a held replica, whose files are already set aside.
		if !notice.Held {
			notice.State = StateInUse
			notice.Forced = true
			notice.FoundAt = now
			notice.ChosenAsSource = false
			notice.Preserved = false
		}
		marked = notice
		return s.saveNotice(notice)
	})
	if err != nil || marked.State == "" {
		return err
	}

	// If the background check isn't running, no order will come.
	if _, checkedAt, _ := ReadReport(s.reportPath); s.now().Sub(checkedAt) > 2*maxInterval {
		return nil
	}

	const pollInterval = 100 * time.Millisecond
	for waited := time.Duration(0); waited < orderTimeout; waited += pollInterval {
		if s.readOrders().orderFor(name, marked).Action == ActionReplace {
			break
		}
		if err := stream.Pause(ctx, pollInterval); err != nil {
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
			return storefault.NotWaiting.Errorf("this node's replica of %s does not wait for another node", name) // frozen text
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
			return storefault.InUse.Errorf("the server still uses the damaged files of %s: systemctl restart unibus-nats", name) // frozen text
		}

		if r != nil {
			if err := r.releaseHold(); err != nil {
				return err
			}
		}
		return s.removeNotice(name)
	})
}

// RestoreQuarantined moves a stream's quarantined files back into the store. If the replica is waiting to be replaced,
// it restores the files that were set aside for that. Otherwise it restores those from the first time that the replica
// was damaged. The server must be stopped. The files stay in use until MarkForQuarantine or Clear is called.
func (s *Store) RestoreQuarantined(ctx context.Context, name string) error {
	return s.updateNotice(ctx, name, func(notice DamageNotice, r *replica) error {
		dir := firstDir
		if notice.AwaitsReplacement() {
			dir = notice.Copy.Dir
		}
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

		// The quarantined files may include the Raft log. Also let the server run the replica again, if it was kept
		// from that.
		withLog := slices.ContainsFunc(files, func(file string) bool { return strings.HasPrefix(file, "raft-") })
		if err := r.releaseHold(); err != nil {
			return err
		}

		// The log and the messages belong together, so move all of the current replica aside instead of mixing it with
		// the old one.
		currentPaths := r.movedPaths(withLog)
		if err := errors.Join(s.moveAside(name, currentPaths, partialDir), s.moveBack(name, currentPaths, dir)); err != nil {
			return err
		}

		r.forgetFiles(withLog)
		return errors.Join(s.saveLedger(r), os.Remove(s.quarantineDir(name, dir)))
	})
}

// updateNotice locks the store and calls update with the named stream's damage notice and replica. The notice is the
// zero value if there is none, and the replica is nil if the store has none. update must save any changes itself.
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
	if r == nil || !r.isAppStream() { // noticeForGroup reduces the notice to a warning if the stream was deleted or recreated
		return update(s.noticeForGroup(notices[name], r), r)
	}

	// An application may have recreated or scaled the stream since its last verified state (ledger) was saved. So read
	// the current number of replicas, and adjust the notice to it.
	current := &inspection{replica: r, now: s.now()}
	if _, err := current.readAccountConfig(); err != nil {
		return err
	}
	r.App.Replicas = current.nextLedger.App.Replicas
	notice, _ := s.noticeForStream(notices[name], r)
	return update(notice, r)
}
