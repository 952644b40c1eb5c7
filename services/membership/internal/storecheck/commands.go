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

// This file has what an operator can do to one replica.

// orderTimeout is how long MarkForQuarantine waits for the other nodes' order.
const orderTimeout = 12 * time.Second

// MarkForQuarantine makes the next Check quarantine a replica, regardless of its findings. While the server runs, it
// waits for the order with which that check also replaces the Raft log. The nodes give it only if they can do without
// this replica.
func (s *Store) MarkForQuarantine(ctx context.Context, name string) error {
	if meansSuspectStreams(name) {
		return s.requestResync(ctx)
	}
	var marked DamageNotice
	err := s.updateNotice(ctx, name, func(n DamageNotice, r *replica) error {
		if r == nil {
			return nil // the server makes a missing replica when it starts
		}
		if r.isAppStream() && !s.reportsAccountDamage(s.readOrders()) {
			return fmt.Errorf("a replica of %s cannot be replaced before level %d of the storage format", name, stream.Level10)
		}
		if !r.isRepairable() {
			return fmt.Errorf("%s has fewer than %d replicas, so this one cannot be replaced", name, stream.Replicas)
		}
		now := s.now().UTC()
		if n.State == "" {
			n = DamageNotice{Stream: name, Part: PartMessages, What: "an operator has asked for a new copy", Since: now, Created: r.App.Created}
		}
		if !n.Held {
			n.State = StateInUse
			n.Forced = true
			n.FoundAt = now
			n.Chosen = false
			n.Preserved = false
		}
		marked = n
		return s.saveNotice(n)
	})
	if err != nil || marked.State == "" {
		return err
	}
	if _, checked, _ := ReadReport(s.reportPath); s.now().Sub(checked) > 2*maxInterval { // the check is not running, so no order will come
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

// Override lets the nodes that respond recover a stream without waiting for a silent node.
func (s *Store) Override(ctx context.Context, name string) error {
	return s.updateNotice(ctx, name, func(n DamageNotice, _ *replica) error {
		if !n.AwaitsReplacement() {
			return storefault.NotWaiting.Errorf("this node's replica of %s does not wait for another node", name) // frozen text
		}
		n.OverriddenAt = s.now().UTC()
		return s.saveNotice(n)
	})
}

// Clear removes the notice of a replica and its quarantined files. It fails while the server uses
// damaged files, and does nothing if there is no notice.
func (s *Store) Clear(ctx context.Context, name string) error {
	if meansSuspectStreams(name) {
		return s.clearSkips(ctx)
	}
	return s.updateNotice(ctx, name, func(n DamageNotice, r *replica) error {
		if n.State == StateInUse && r != nil {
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

// RestoreQuarantined moves quarantined files back into the store: the files that still wait for a replacement, or else the
// files that were set aside first. The server must be stopped. The files stay in use until MarkForQuarantine or Clear.
func (s *Store) RestoreQuarantined(ctx context.Context, name string) error {
	return s.updateNotice(ctx, name, func(n DamageNotice, r *replica) error {
		dir := firstDir
		if n.AwaitsReplacement() {
			dir = n.Copy.Dir
		}
		files, err := listDir(s.quarantineDir(name, dir))
		if r == nil || len(files) == 0 {
			return errors.Join(fmt.Errorf("this node has no quarantined files for %s", name), err)
		}
		n.State = StateRestored
		n.Forced = false
		n.Chosen = false
		n.Copy = QuarantinedCopy{}
		n.Held = false
		if err := s.saveNotice(n); err != nil {
			return err
		}
		withLog := slices.ContainsFunc(files, func(file string) bool { return strings.HasPrefix(file, "raft-") })
		if err := r.releaseHold(); err != nil {
			return err
		}
		// The log and the messages belong together, so nothing of the present replica may stay beside a part of the old one.
		present := r.movedPaths(withLog)
		if err := errors.Join(s.moveAside(name, present, partialDir), s.moveBack(name, present, dir)); err != nil {
			return err
		}
		r.forgetFiles(withLog)
		return errors.Join(s.saveLedger(r), os.Remove(s.quarantineDir(name, dir)))
	})
}

// updateNotice locks the store and calls do with a stream's damage notice and replica. The notice is the zero value if
// there is none, and the replica is nil if the store has none.
func (s *Store) updateNotice(ctx context.Context, name string, do func(DamageNotice, *replica) error) error {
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
	if r == nil || !r.isAppStream() {
		return do(s.noticeForGroup(notices[name], r), r)
	}
	// A program may have made or scaled the stream since its ledger was saved.
	in := &inspection{replica: r, now: s.now()}
	if _, err := in.readAccountConfig(); err != nil {
		return err
	}
	r.App.Replicas = in.nextLedger.App.Replicas
	n, _ := s.noticeForStream(notices[name], r)
	return do(n, r)
}
