package storecheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"
)

// This file checks the replicas in application accounts for corruption while the server is running. These checks
// have their own schedule and read budgets, so that no application can delay the checks of rooms and users.

const (
	// accountsShareDivisor limits these checks to 1/20 of a CPU. See also cpuShareDivisor.
	accountsShareDivisor = 20

	// Read limits in bytes per second: for new or changed blocks, and for scrubbing (re-reading) old ones.
	accountsReadRate  = 8 << 20
	accountsScrubRate = 1 << 20
)

// accountsWatcher is the watcher's state for application accounts.
type accountsWatcher struct {
	newDataBudget, grownBlocksBudget, oldBlocksBudget readBudget

	startedAt, checkedAt, dueAt time.Time
	inspectedAt                 time.Time     // see Report.AccountsInspectedAt
	cost                        time.Duration // total CPU time of all checks
	errs                        []error       // from the last check
}

func newAccountsWatcher(now time.Time) accountsWatcher {
	return accountsWatcher{
		newDataBudget:     readBudget{rate: accountsReadRate, remaining: accountsReadRate * WatchInterval.Seconds()},
		grownBlocksBudget: readBudget{rate: activeScrubRate},
		oldBlocksBudget:   readBudget{rate: accountsScrubRate},
		startedAt:         now,
		checkedAt:         now,
	}
}

// checkAccounts checks the stream replicas in application accounts for corruption, and updates notices with the
// results. listedAt is a time before the replicas were listed. If no check is due yet, it returns the errors from the
// previous one.
func (w *watcher) checkAccounts(ctx context.Context, notices map[string]DamageNotice, listedAt time.Time) []error {
	state := &w.accounts

	// Skip the check if it isn't due yet, unless the clock has jumped back to before the last check.
	if now := w.now(); now.Before(state.dueAt) && !now.Before(state.checkedAt) {
		return state.errs
	}

	cpuBefore := cpuTime()
	state.errs = w.forgetDeletedStreams()
	replicas := w.accountReplicas()
	shouldReread := w.chooseAccountRereads(replicas)

	var suspects []*inspection
	for _, r := range replicas {
		if suspect := w.inspectAccountReplica(r, notices, shouldReread, state.newDataBudget.take); suspect != nil {
			suspects = append(suspects, suspect)
		}
	}

	if len(suspects) > 0 && w.pauseToConfirm(ctx) {
		w.confirmAccountFindings(suspects, notices)
	}
	w.refreshAccountNotices(notices)
	state.inspectedAt = listedAt

	// The more CPU time this check used, the longer until the next one, so that the checks take only a small share of a
	// CPU.
	cost := cpuTime() - cpuBefore
	state.cost += cost
	state.dueAt = state.checkedAt.Add(min(accountsShareDivisor*cost, maxInterval))
	return state.errs
}

// take charges the cost of reading file to the budget. It returns false if the budget was already used up.
func (b *readBudget) take(file fileInfo) bool {
	if b.remaining <= 0 {
		return false
	}
	b.remaining -= float64(file.Size + fileReadCost)
	return true
}

// forgetDeletedStreams removes the ledger (the last verified state) of each stream that has been deleted.
//
// If a stream's files were already missing at startup, they may have been lost instead. The server then recreates
// the stream empty, and only the ledger shows that it had messages. Such a ledger is kept for recreateWindow.
func (w *watcher) forgetDeletedStreams() (errs []error) {
	isPastStartup := w.now().Sub(w.accounts.startedAt) > recreateWindow
	for id, r := range w.replicas {
		if r.appCache.isMissing && (r.appCache.wasFound || isPastStartup) { // wasFound: the files have existed since startup, so the stream was deleted
			errs = append(errs, w.removeLedger(id))
		}
	}
	return errs
}

// chooseAccountRereads picks the blocks of application streams that this check re-reads in full, to find corruption
// that leaves a file's size and time unchanged. It returns a predicate that matches them.
//
// Reading is limited by three budgets, which it refills for the time since the last check.
func (w *watcher) chooseAccountRereads(replicas []*replica) func(*block) bool {
	state := &w.accounts
	now := w.now()
	elapsed := max(0, now.Sub(state.checkedAt))
	state.checkedAt = now

	// This budget is for new and changed blocks. The caller spends it.
	state.newDataBudget.refill(elapsed)

	// Blocks that have grown since they were verified, and all other blocks that are due, each have a budget. The first
	// result, the blocks that consumers have read, is empty for application streams. selectBlocks adds as many blocks
	// to chosenInodes as its budget allows.
	chosenInodes := map[uint64]bool{}
	_, grown, old := blocksToScrub(replicas, now)
	state.grownBlocksBudget.refill(elapsed)
	state.grownBlocksBudget.selectBlocks(grown, chosenInodes)
	state.oldBlocksBudget.refill(elapsed)
	state.oldBlocksBudget.selectBlocks(old, chosenInodes)
	return func(b *block) bool { return chosenInodes[b.File.Inode] }
}

// inspectAccountReplica checks one application replica's files for corruption while the server is running. There are
// three outcomes:
//
//   - It finds new damage, and returns the inspection for the caller to confirm.
//   - It finds nothing to report, saves the files' state for the next check, and returns nil.
//   - The replica already awaits a repair. It saves nothing, and returns nil.
//
// shouldReread selects known blocks to verify again, and mayRead limits which new blocks are read. Errors are
// appended to w.accounts.errs.
func (w *watcher) inspectAccountReplica(
	r *replica, notices map[string]DamageNotice, shouldReread func(*block) bool, mayRead func(fileInfo) bool,
) (suspect *inspection) {
	if notices[r.id()].Held { // the replica is stopped until it is repaired
		return nil
	}

	result, err := w.inspectWithinBudget(r, serverRunning, shouldReread, mayRead)
	if err != nil {
		w.addAccountError(r, err)
		return nil
	}
	r.App.Replicas = result.nextLedger.App.Replicas // the number of replicas, as just read from the stream's files

	// Ignore a notice for an earlier stream with this name. refreshAccountNotices deals with it.
	notice := notices[r.id()]
	if !notice.isAbout(r) {
		notice = DamageNotice{}
	}

	// The cases that don't return go on to save the state.
	switch {
	case r.App.Replicas == 0, // the stream is being scaled
		notice.isAcceptedDamage(result): // the nodes recovered the stream from this replica, despite the damage
		// Nothing to report.
	case !r.isRepairable() && !result.hasUnreportedFindings():
		// Damage that can't be repaired is reported only once.
	case notice.isVerdictFinal(): // the files are known to be damaged, and no finding could change that
		return nil
	case len(result.findings) == 0:
		// The files are intact. If damaged ones were moved aside earlier and have since been replaced, the notice
		// forgets them.
		w.setNoticeIfAny(r.id(), notices, notice.withoutObsoleteQuarantine(result))
	case notice.State == StateInUse && r.isRepairable() && !result.hasDamage(PartMessages):
		// The replica already awaits a restart for its repair, and its messages are intact.
		return nil
	default:
		return result
	}

	if err := w.commitInspection(result); err != nil {
		w.addAccountError(r, err)
	}
	return nil
}

// addAccountError adds an error in checking r to w.accounts.errs, unless it only shows that the running server has
// replaced or deleted files during the inspection.
func (w *watcher) addAccountError(r *replica, err error) {
	if !errors.Is(err, errSnapshotChanged) && !errors.Is(err, fs.ErrNotExist) {
		w.accounts.errs = append(w.accounts.errs, fmt.Errorf("%s: %w", r.id(), err))
	}
}

// setNoticeIfAny is like setNotice, but does nothing if n is the zero value.
func (w *watcher) setNoticeIfAny(id string, notices map[string]DamageNotice, n DamageNotice) {
	if n.Stream == id {
		w.setNotice(notices, n)
	}
}

// confirmAccountFindings inspects each replica that looked corrupt a second time, and records only the damage that both
// inspections found. suspects holds the first inspections. A replica that is being written to can briefly look corrupt,
// even twice in a row, so the two findings must be identical.
func (w *watcher) confirmAccountFindings(suspects []*inspection, notices map[string]DamageNotice) {
	// wasFullyRead matches, by their file, the blocks that the first inspections read from the beginning.
	wasFullyRead := blocksFullyReadBy(suspects)
	for _, first := range suspects {
		r := first.replica
		if w.replicaOf(r.id()) != r { // the stream was deleted meanwhile
			continue
		}

		// An inspection updates r.App.Created, the stream's creation time. Save it, to notice if the stream is
		// recreated.
		created := r.App.Created
		r.dropCaches()

		// The second inspection must see the same blocks as the first, whatever the read budget says. So re-read the
		// blocks that the first read in full. The last argument allows reading changes in those, and in any other block
		// whose content the first had.
		second := w.inspectAccountReplica(r, notices, wasFullyRead, func(file fileInfo) bool {
			return wasFullyRead(&block{File: file}) || first.hasRead(file)
		})
		if second == nil || !created.Equal(r.App.Created) { // no damage now, or the stream was recreated
			continue
		}

		// Keep only the findings that the first inspection also had.
		second.findings = slices.DeleteFunc(second.findings, func(d damage) bool {
			return !slices.ContainsFunc(first.findings, func(f damage) bool { return f.description == d.description })
		})
		if len(second.findings) > 0 {
			w.recordAccountFinding(second, notices)
		}
	}
}

// hasRead reports whether the inspection knows the contents of the given block file. It applies only to replicas
// in application accounts.
func (in *inspection) hasRead(file fileInfo) bool {
	for _, b := range in.account.blocks {
		if b.File.sameFile(file) {
			return true
		}
	}
	return false
}

// recordAccountFinding logs the confirmed damage to an application replica, and updates its entry in notices. A notice
// is the lasting record of a replica's damage, which triggers the repair and the operator's warning.
func (w *watcher) recordAccountFinding(result *inspection, notices map[string]DamageNotice) {
	// First deal with any notice left by an earlier stream with the same name.
	w.refreshAccountNotices(notices)

	if result.isRepairable() {
		// Log the damage, and mark the replica as awaiting repair.
		w.recordFinding(result, notices)
		return
	}

	// The stream has too few replicas for a repair, so the damage will stay. It must be reported only once.
	w.log.Error("a replica is damaged, and cannot be repaired", "stream", result.id(), "what", result.firstFinding())

	// takeUnrepairedFindings lists the damage in result as already reported, and commitInspection saves that list for
	// the next check. A nil error in errs is harmless, because errors.Join drops it.
	w.setNoticeIfAny(result.id(), notices, notices[result.id()].takeUnrepairedFindings(result))
	w.accounts.errs = append(w.accounts.errs, w.commitInspection(result))
}

// refreshAccountNotices updates or removes the damage notices for streams in application accounts, because
// applications can delete, recreate or scale those streams at any time.
func (w *watcher) refreshAccountNotices(notices map[string]DamageNotice) {
	for id, notice := range notices {
		if !IsAccountStream(id) {
			continue
		}
		if r := w.replicas[id]; r != nil && r.appCache.isMissing { // the server may still recreate the stream's files
			continue
		}

		notice, isObsolete := w.noticeForStream(notice, w.replicaOf(id))
		if !isObsolete {
			w.setNotice(notices, notice)
			continue
		}

		delete(notices, id)
		delete(w.unsavedNotices, id) // notices that couldn't be written to disk
		w.accounts.errs = append(w.accounts.errs, w.removeNotice(id))
	}
}

// stalledStreams returns the application replicas that are stalled, as a map from stream ID to the last sequence number
// in the replica's Raft snapshot. A replica is stalled if it has been missing the last messages of that snapshot since
// before the server started.
func (w *watcher) stalledStreams() (stalled map[string]uint64) {
	for _, r := range w.accountReplicas() {
		// The check before the server's start sets StalledSnapshot to the snapshot's index if messages are missing.
		// Later checks clear it once they have arrived. So the replica is still stalled if the field is set, and names
		// its current snapshot.
		if r.App.StalledSnapshot == 0 || r.App.StalledSnapshot != r.snapshot.index {
			continue
		}

		if stalled == nil {
			stalled = map[string]uint64{}
		}
		stalled[r.id()] = r.snapshot.lastSeq
	}
	return stalled
}
