package storecheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// This file checks the replicas of application accounts beside the running server. They have a pace and budgets of their own, so
// that no program can delay the check of rooms and users.

const (
	// accountsShareDivisor is cpuShareDivisor for application accounts.
	accountsShareDivisor = 20

	// The bytes per second at which new or changed blocks are read, and at which old ones are scrubbed.
	accountsReadRate  = 8 << 20
	accountsScrubRate = 1 << 20
)

// accountsWatcher is the part of a watcher that is about application accounts.
type accountsWatcher struct {
	readBudget, activeBudget, scrubBudget readBudget

	startedAt, checkedAt, dueAt time.Time
	cost                        time.Duration // processor time of all its checks
	errs                        []error       // of the last check
}

func newAccountsWatcher(now time.Time) accountsWatcher {
	return accountsWatcher{
		readBudget:   readBudget{rate: accountsReadRate, remaining: accountsReadRate * WatchInterval.Seconds()},
		activeBudget: readBudget{rate: activeScrubRate}, scrubBudget: readBudget{rate: accountsScrubRate},
		startedAt: now, checkedAt: now,
	}
}

// checkAccounts inspects the replicas of application accounts if that is due, and updates their notices.
func (w *watcher) checkAccounts(ctx context.Context, orders Orders, notices map[string]DamageNotice) []error {
	a := &w.accounts
	isJudged := w.judgesAccounts(orders)
	if now := w.now(); now.Before(a.dueAt) && !now.Before(a.checkedAt) {
		return a.errs
	}
	began := cpuTime()
	a.errs = w.forgetDeletedStreams()
	all := w.accountReplicas()
	reread := w.chooseAccountRereads(all, isJudged)
	var suspects []*inspection
	for _, r := range all {
		if in := w.inspectAccount(r, notices, isJudged, reread, a.readBudget.allows); in != nil {
			suspects = append(suspects, in)
		}
	}
	if len(suspects) > 0 && stream.Pause(ctx, confirmDelay) == nil && w.diskRefusal() == nil && w.findReplicas() == nil {
		w.confirmAccountFindings(suspects, notices)
	}
	w.followStreams(notices)
	cost := cpuTime() - began
	a.cost += cost
	a.dueAt = a.checkedAt.Add(min(accountsShareDivisor*cost, maxInterval))
	return a.errs
}

// allows takes the cost of reading a file from the budget, and reports false if none was left.
func (b *readBudget) allows(file fileInfo) bool {
	if b.remaining <= 0 {
		return false
	}
	b.remaining -= float64(file.Size + fileReadCost)
	return true
}

// forgetDeletedStreams removes the ledgers of streams that are gone. A server that has lost the files of a stream makes them again
// some time after its start, and only the ledger then tells that the stream had messages.
func (w *watcher) forgetDeletedStreams() (errs []error) {
	hasStarted := w.now().Sub(w.accounts.startedAt) > remakeTime
	for id, r := range w.replicas {
		if r.app.isMissing && (r.app.wasFound || hasStarted) {
			errs = append(errs, w.removeLedger(id))
		}
	}
	return errs
}

// chooseAccountRereads is chooseRereads for application accounts.
func (w *watcher) chooseAccountRereads(all []*replica, isJudged bool) func(*block) bool {
	a := &w.accounts
	now := w.now()
	elapsed := max(0, now.Sub(a.checkedAt))
	a.checkedAt = now
	a.readBudget.refill(elapsed)
	chosen := map[uint64]bool{}
	if isJudged {
		_, grown, old := blocksToScrub(all, now)
		a.activeBudget.refill(elapsed)
		a.activeBudget.selectBlocks(grown, chosen)
		a.scrubBudget.refill(elapsed)
		a.scrubBudget.selectBlocks(old, chosen)
	}
	return func(b *block) bool { return chosen[b.File.Inode] }
}

// inspectAccount inspects one replica. It returns the inspection if that has found something new, and otherwise saves the ledger.
func (w *watcher) inspectAccount(
	r *replica, notices map[string]DamageNotice, isJudged bool, reread func(*block) bool, mayRead func(fileInfo) bool,
) (suspect *inspection) {
	n := notices[r.id()]
	if n.Held {
		return nil
	}
	in, err := w.inspectWithin(r, false, reread, mayRead)
	if err == nil {
		r.App.Replicas = in.nextLedger.App.Replicas
		if !n.isAbout(r) { // the notice is about an earlier stream, and followStreams ends it
			n = DamageNotice{}
		}
		switch {
		case !isJudged, r.App.Replicas == 0, n.isOverruled(in):
		case !r.isRepairable() && !in.hasUnreportedFindings():
		case n.isVerdictFinal():
			return nil
		case len(in.findings) == 0:
			w.setNoticeOf(r.id(), notices, n.withRefill(in))
		case n.State != StateInUse || in.hasDamage(Messages) || !r.isRepairable():
			return in
		default:
			return nil
		}
		err = w.commitInspection(in)
	}
	if err != nil && !errors.Is(err, errSnapshotChanged) && !errors.Is(err, fs.ErrNotExist) {
		w.accounts.errs = append(w.accounts.errs, fmt.Errorf("%s: %w", r.id(), err))
	}
	return nil
}

// setNoticeOf is setNotice for a notice that may be the zero value, which changes nothing.
func (w *watcher) setNoticeOf(id string, notices map[string]DamageNotice, n DamageNotice) {
	if n.Stream == id {
		w.setNotice(notices, n)
	}
}

// confirmAccountFindings inspects the suspects again, and records what both inspections have found. A busy stream may look
// damaged to both for different, temporary reasons.
func (w *watcher) confirmAccountFindings(suspects []*inspection, notices map[string]DamageNotice) {
	wasRead := suspectBlocks(suspects)
	for _, first := range suspects {
		r := first.replica
		if w.replicaOf(r.id()) != r {
			continue
		}
		created := r.App.Created
		r.dropCaches()
		in := w.inspectAccount(r, notices, true, wasRead, func(file fileInfo) bool {
			return wasRead(&block{File: file}) || first.hasRead(file)
		})
		if in == nil || !created.Equal(r.App.Created) {
			continue
		}
		in.findings = slices.DeleteFunc(in.findings, func(d damage) bool {
			return !slices.ContainsFunc(first.findings, func(f damage) bool { return f.description == d.description })
		})
		if len(in.findings) > 0 {
			w.recordAccountFinding(in, notices)
		}
	}
}

// hasRead reports whether an inspection of a replica of an account knows the content of a block file.
func (in *inspection) hasRead(file fileInfo) bool {
	for _, b := range in.account.blocks {
		if b.File.sameFile(file) {
			return true
		}
	}
	return false
}

func (w *watcher) recordAccountFinding(in *inspection, notices map[string]DamageNotice) {
	w.followStreams(notices)
	if in.isRepairable() {
		w.recordFinding(in, notices)
		return
	}
	w.log.Error("a replica is damaged, and cannot be repaired", "stream", in.id(), "what", in.firstFinding())
	w.setNoticeOf(in.id(), notices, notices[in.id()].withUnrepaired(in))
	w.accounts.errs = append(w.accounts.errs, w.commitInspection(in))
}

// followStreams brings the notices about application accounts in line with their streams.
func (w *watcher) followStreams(notices map[string]DamageNotice) {
	for id, n := range notices {
		if !IsAccountStream(id) {
			continue
		}
		if r := w.replicas[id]; r != nil && r.app.isMissing { // the server may yet make it again
			continue
		}
		n, isOver := w.noticeForStream(n, w.replicaOf(id))
		if !isOver {
			w.setNotice(notices, n)
			continue
		}
		delete(notices, id)
		delete(w.unsaved, id)
		w.accounts.errs = append(w.accounts.errs, w.removeNotice(id))
	}
}

// stalledStreams returns the replicas of application accounts that have lacked the end of their snapshots since before the server
// started, with the last sequence number of each snapshot.
func (w *watcher) stalledStreams() (stalled map[string]uint64) {
	for _, r := range w.accountReplicas() {
		if r.App.StalledAt == 0 || r.App.StalledAt != r.snapshot.index {
			continue
		}
		if stalled == nil {
			stalled = map[string]uint64{}
		}
		stalled[r.id()] = r.snapshot.lastSeq
	}
	return stalled
}
