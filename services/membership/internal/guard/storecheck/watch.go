package storecheck

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/tick"
)

const (
	// WatchInterval is the time between two checks while the server is running. With many streams
	// it grows up to maxInterval, so that the checks use at most 1/cpuShareDivisor of a CPU.
	WatchInterval   = 5 * time.Second
	maxInterval     = 30 * time.Second
	cpuShareDivisor = 100

	// confirmDelay is how long a finding must persist before it is reported, because the server
	// changes its files in several steps.
	confirmDelay = time.Second

	// These constants pace scrubbing, the re-reading of block files to find damage that changes neither a file's size
	// nor its modification time. A block that has grown is scrubbed after grownScrubInterval, and any other after
	// scrubInterval. Each kind has its own rate limit, in bytes per second.
	grownScrubInterval = 30 * time.Second
	activeScrubRate    = 512 << 10
	scrubInterval      = time.Hour
	scrubRate          = 256 << 10
	burstTime          = time.Minute

	// A block that a consumer has read from is scrubbed sooner, because the consumer may have skipped a damaged
	// message.
	consumedScrubInterval = 10 * time.Second
	consumedScrubRate     = 4 << 20

	// wakeInterval is how often Watch looks for new orders and notices between two checks.
	wakeInterval = time.Second
	// fileReadCost is charged for each block on top of its size, so that many small blocks use up the budget too.
	fileReadCost = 4096
)

// readBudget is a token bucket that limits how many bytes per second are re-read to check for damage. The last block
// selected may take the balance below zero.
type readBudget struct {
	rate, remaining float64
}

func (b *readBudget) refill(elapsed time.Duration) {
	b.remaining = min(b.remaining+b.rate*elapsed.Seconds(), b.rate*burstTime.Seconds())
}

// selectBlocks adds to chosen the inodes of as many blocks as the budget allows, starting with the least recently read.
func (b *readBudget) selectBlocks(due []*block, chosen map[uint64]bool) {
	slices.SortFunc(due, func(x, y *block) int { return x.Read.Compare(y.Read) })
	for _, block := range due {
		if b.remaining <= 0 {
			return
		}
		b.remaining -= float64(block.File.Size + fileReadCost)
		chosen[block.File.Inode] = true
	}
}

// watcher is the state of Watch.
type watcher struct {
	*Store
	activeBudget, scrubBudget, consumedBudget readBudget

	lastCheckAt    time.Time
	unsavedNotices map[string]DamageNotice // notices that could not be written to disk
	createdNotices map[string]bool         // streams whose first notice was created by this process

	verifications map[string]Verification // by stream, for those that the orders ask for
	isVerifying   bool                    // the last check has left some of their files unread

	accounts accountsWatcher

	config      configTest
	lastWritten *Report // nil until a report has been written
}

func newWatcher(s *Store) *watcher {
	return &watcher{
		Store: s, activeBudget: readBudget{rate: activeScrubRate}, scrubBudget: readBudget{rate: scrubRate},
		consumedBudget: readBudget{rate: consumedScrubRate},
		lastCheckAt:    s.now(), unsavedNotices: map[string]DamageNotice{}, createdNotices: map[string]bool{},
		verifications: map[string]Verification{}, accounts: newAccountsWatcher(s.now()),
		config: configTest{server: s.ServerBinary, file: s.ServerConfig},
	}
}

// Watch repeatedly checks the store for corruption while the server is running, until ctx is canceled or stop returns
// true. After each check it writes a Report to a file, or updates that file's modification time if nothing has changed.
func (s *Store) Watch(ctx context.Context, stop func() bool) {
	w := newWatcher(s)

	var lister sync.WaitGroup
	defer lister.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lister.Go(func() { s.listAssignments(ctx) })

	// Publish the existing notices immediately, because the first check may take long. That check also reports any
	// error in reading them.
	notices, _ := s.notices()
	w.publish(ctx, newReport(notices, nil))

	for !stop() {
		// Measure the CPU time that the check takes. Application accounts have their own schedule, so their running
		// total (accounts.cost) is subtracted, both here and afterwards.
		cpuBefore := cpuTime() - w.accounts.cost
		inputs := s.statInputs() // a fingerprint of the files with orders and notices
		report := w.checkIfDiskUsable(ctx)
		if ctx.Err() != nil {
			return
		}
		w.publish(ctx, report)

		// Pause for 100 times the CPU time used, within bounds, so that the checks take about 1/100 of a CPU.
		pause := min(max(WatchInterval, cpuShareDivisor*(cpuTime()-w.accounts.cost-cpuBefore)), maxInterval)
		if w.isVerifying { // a repair on another node is waiting
			pause = wakeInterval
		}

		if err := s.sleepUnlessInputsChange(ctx, pause, inputs); err != nil {
			return
		}
	}
}

// sleepUnlessInputsChange sleeps for pause, in steps of wakeInterval. It returns early after any step if another process
// has written orders or a notice, so that statInputs no longer returns inputs. It fails only if ctx is canceled.
func (s *Store) sleepUnlessInputsChange(ctx context.Context, pause time.Duration, inputs [4]fileInfo) error {
	for waited := time.Duration(0); waited < pause; waited += wakeInterval {
		if err := tick.Pause(ctx, wakeInterval); err != nil {
			return err
		}
		if s.statInputs() != inputs {
			break
		}
	}
	return nil
}

// publish completes report with the state of the whole store, and writes it to the report file.
func (w *watcher) publish(ctx context.Context, report Report) {
	report.Resync = w.readResyncState()
	report.HasFailedAtStart = exists(w.failurePath())
	report.IsConfigRejected = w.config.isRejected(ctx)
	report = w.withDiskProblem(report)

	// If nothing has changed, only touch the file to show that the check is alive. If that fails, write it again.
	if w.lastWritten != nil && reflect.DeepEqual(report, *w.lastWritten) {
		now := w.now()
		if err := os.Chtimes(w.reportPath, now, now); err == nil {
			return
		}
	}

	isNewProblem := report.Problem != "" && (w.lastWritten == nil || w.lastWritten.Problem != report.Problem)
	if isNewProblem {
		w.log.Error("some files of the store are not checked", "why", report.Problem)
	}
	if err := writeJSON(w.reportPath, report, 0o644, atomicfile.SyncNothing); err != nil {
		w.log.Error("the report cannot be written", "err", err)
		return
	}
	w.lastWritten = &report
}

// statInputs returns a value that changes when another process writes orders or a notice, or initializes the store.
// Missing files count as zero values.
func (s *Store) statInputs() (inputs [4]fileInfo) {
	inputs[0], _ = stat(OrdersPath(s.reportPath))
	inputs[1], _ = stat(s.noticeDir(""))
	inputs[2], _ = stat(resyncStatePath(s.root))
	inputs[3], _ = stat(s.metaGroupFile())
	return inputs
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func newReport(notices map[string]DamageNotice, err error) Report {
	r := Report{Notices: slices.SortedFunc(maps.Values(notices),
		func(a, b DamageNotice) int { return CompareIDs(a.Stream, b.Stream) })}
	if err != nil {
		r.Problem = firstLine(err)
	}
	return r
}

// checkAll runs one check of the whole store while the server is running, and returns the report to publish. It carries
// out the repair orders that need no restart, looks for corruption, and updates the damage notices (one record for each
// damaged replica). Errors go into the report.
func (w *watcher) checkAll(ctx context.Context) Report {
	began := w.now()
	unlock, err := w.lock(ctx)
	if errors.Is(err, fs.ErrNotExist) { // the server has never run
		return Report{}
	}
	if err != nil {
		notices, readErr := w.currentNotices()
		return newReport(notices, errors.Join(err, readErr))
	}
	defer unlock()

	scanErr := errors.Join(w.recordEmptyStart(), w.findReplicas())
	notices, readErr := w.currentNotices()
	if err := errors.Join(scanErr, readErr); err != nil {
		return newReport(notices, err)
	}
	return w.checkLockedStore(ctx, notices, began)
}

// currentNotices returns the damage notices on disk, updated with the changes that haven't been saved yet. After an
// error, the result has those that could be read.
func (w *watcher) currentNotices() (map[string]DamageNotice, error) {
	notices, err := w.notices()
	maps.Copy(notices, w.unsavedNotices)
	return notices, err
}

// checkLockedStore carries out the orders, inspects all replicas, and updates notices. The caller has locked the store,
// and has listed its replicas after the time began.
func (w *watcher) checkLockedStore(ctx context.Context, notices map[string]DamageNotice, began time.Time) Report {
	orders := w.readOrders()

	// Apply the membership service's order about resynced replicas: finish the resync, and record the consumers that
	// may have skipped messages.
	resyncErr := errors.Join(w.finishResync(orders.Resync), w.saveSkipWarnings(orders.Resync))

	// If this nats-server version is unknown, its files can't be judged, so take back any findings about them.
	if err := w.checkServerVersion(orders); err != nil {
		report := newReport(w.withdrawFindings(notices), err)
		report.AccountsInspectedAt = began
		return report
	}

	// Update the notices of unibus's own streams that were deleted or recreated.
	for name, notice := range notices {
		if !IsAccountStream(name) {
			w.setNotice(notices, w.noticeForGroup(notice, w.replicas[name]))
		}
	}

	errs := append(w.executeLiveOrders(orders, notices), resyncErr)

	errs = append(errs, w.checkOwnReplicas(ctx, w.replicasByPriority(), notices, w.chooseRereads())...)
	errs = append(errs, w.checkAccounts(ctx, notices, began)...)
	errs = append(errs, w.dropObsoleteNotices(notices)...)

	verified, verifyErr := w.verifyOrdered(ctx, orders.Verify, notices)
	errs = append(errs, verifyErr)

	w.saveChangedNotices()

	// The check that runs before the server starts leaves a file if it fails. Pass that on.
	if failure, err := os.ReadFile(w.failurePath()); err == nil {
		errs = append(errs, fmt.Errorf("the check before the server's start has failed: %s", failure))
	}
	report := newReport(notices, errors.Join(errs...))
	report.Verified = verified
	report.Stalled = w.stalledStreams()
	report.AccountsInspectedAt = w.accounts.inspectedAt
	return report
}

// saveChangedNotices writes the changed notices to disk. One that can't be saved stays in memory, and is tried again in
// the next check.
func (w *watcher) saveChangedNotices() {
	for name, notice := range w.unsavedNotices {
		if err := w.saveNotice(notice); err == nil {
			delete(w.unsavedNotices, name)
		}
	}
}

// pauseToConfirm waits before a second look at a finding, because the server changes its files in several steps. It
// returns false if the disk was swapped meanwhile, or the replicas can't be listed again.
func (w *watcher) pauseToConfirm(ctx context.Context) bool {
	return tick.Pause(ctx, confirmDelay) == nil && w.diskProblem() == nil && w.findReplicas() == nil
}

// checkOwnReplicas inspects replicas of unibus's own streams while the server is running, and records their damage in
// notices. One look isn't enough, because the server changes its files in several steps. So it waits, checks the
// replicas that looked damaged a second time, and records only the damage that is still there.
func (w *watcher) checkOwnReplicas(
	ctx context.Context, replicas []*replica, notices map[string]DamageNotice, shouldReread func(*block) bool,
) []error {
	suspects, errs := w.checkReplicas(replicas, notices, shouldReread)
	if len(suspects) == 0 || !w.pauseToConfirm(ctx) {
		return errs
	}

	var toConfirm []*replica
	for _, suspect := range suspects {
		if w.replicas[suspect.Stream] == suspect.replica { // not deleted or recreated meanwhile
			suspect.dropCaches()
			toConfirm = append(toConfirm, suspect.replica)
		}
	}

	confirmed, confirmErrs := w.checkReplicas(toConfirm, notices, blocksFullyReadBy(suspects))
	for _, result := range confirmed {
		w.recordFinding(result, notices)
	}
	return append(errs, confirmErrs...)
}

// dropObsoleteNotices removes the notices of deleted streams that have no quarantined files, from notices and from disk.
func (w *watcher) dropObsoleteNotices(notices map[string]DamageNotice) (errs []error) {
	for name, notice := range notices {
		if w.replicas[name] == nil && notice.State == StateInUse && !exists(w.quarantineDir(name, firstDamageDir)) {
			delete(notices, name)
			errs = append(errs, os.RemoveAll(w.noticeDir(name)))
			delete(w.unsavedNotices, name)
		}
	}
	return errs
}

// checkReplicas inspects the given replicas once while the server is running, and returns the inspections that found new
// damage, for the caller to confirm. notices holds the records of known damage.
func (w *watcher) checkReplicas(
	replicas []*replica, notices map[string]DamageNotice, shouldReread func(*block) bool,
) (suspects []*inspection, errs []error) {
	for _, r := range replicas {
		suspect, err := w.checkReplica(r, notices, shouldReread)
		if suspect != nil {
			suspects = append(suspects, suspect)
		}
		if ignoreMissing(err) != nil { // files can vanish if someone has just moved the store
			errs = append(errs, fmt.Errorf("%s: %w", r.Stream, err))
		}
	}
	return suspects, errs
}

// checkReplica inspects one replica, and returns the inspection if it has found new damage. For an intact replica, it
// saves the state against which the next check compares.
func (w *watcher) checkReplica(
	r *replica, notices map[string]DamageNotice, shouldReread func(*block) bool,
) (suspect *inspection, err error) {
	// Skip a replica that is kept stopped until its repair (Held), or whose known damage no finding could change.
	notice := notices[r.Stream]
	if notice.Held || notice.isVerdictFinal() {
		return nil, nil
	}

	result, err := w.inspect(r, serverRunning, shouldReread)
	if errors.Is(err, errSnapshotChanged) || notice.isAcceptedDamage(result) {
		// The server changed the files during the inspection, or the nodes have chosen to keep this replica despite the
		// damage.
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	if len(result.findings) > 0 {
		// If the replica already awaits a repair (StateInUse), only damaged messages are worth reporting.
		if notice.State == StateInUse && !result.hasDamage(PartMessages) {
			return nil, nil
		}
		return result, nil
	}

	// The replica is intact. If it has a notice about earlier damage, add the fields that an older release didn't write,
	// and forget quarantined files that have since been replaced.
	notice, err = w.upgradeOldNotice(notice, result)
	if err != nil {
		return nil, err
	}
	w.setNotice(notices, notice.withoutObsoleteQuarantine(result))
	return nil, w.commitInspection(result)
}

// blocksFullyReadBy returns a predicate that matches the blocks that the given inspections read from the beginning. It is
// used to read those blocks again when confirming suspected damage.
func blocksFullyReadBy(suspects []*inspection) func(*block) bool {
	chosen := map[uint64]bool{}
	for _, result := range suspects {
		for _, b := range slices.Concat(result.nextLedger.Blocks, result.nextLedger.Log) {
			if b.Read.Equal(result.now) { // this inspection read the block in full
				chosen[b.File.Inode] = true
			}
		}
	}
	return func(b *block) bool { return chosen[b.File.Inode] }
}

// recordFinding logs the confirmed damage from an inspection and updates the replica's notice. It deletes a damaged
// index right away.
func (w *watcher) recordFinding(result *inspection, notices map[string]DamageNotice) {
	for _, finding := range result.findings {
		w.log.Error("a replica is damaged", "stream", result.id(), "what", finding.description)
		if finding.part == PartIndex { // the server reads it only when it starts
			_ = result.repairMetadataFile(finding) // on error, the next check finds it again
		}
	}

	if _, known := notices[result.id()]; !known {
		w.createdNotices[result.id()] = true
	}
	w.setNotice(notices, w.noticeForGroup(notices[result.id()].withFindings(result), result.replica))
}

// setNotice replaces one of the notices, and queues it for saving if it has changed.
func (w *watcher) setNotice(notices map[string]DamageNotice, n DamageNotice) {
	if n != notices[n.Stream] {
		notices[n.Stream] = n
		w.unsavedNotices[n.Stream] = n
	}
}

// withdrawFindings removes the damage notices that this process created before it learned that it can't read this
// server version's files, because they may be false. Notices with quarantined files are kept. It returns the remaining
// notices.
func (w *watcher) withdrawFindings(notices map[string]DamageNotice) map[string]DamageNotice {
	for name := range w.createdNotices {
		if exists(w.quarantineDir(name, firstDamageDir)) { // it holds the files set aside at the first damage
			continue
		}
		if err := os.RemoveAll(w.noticeDir(name)); err == nil {
			delete(notices, name)
			delete(w.unsavedNotices, name)
		}
	}
	clear(w.createdNotices)
	return notices
}

// executeLiveOrders carries out the orders that need no restart of the server: marking a damaged stream's consumers as
// checked, and backing up an intact replica's files. It updates notices accordingly.
func (w *watcher) executeLiveOrders(orders Orders, notices map[string]DamageNotice) (errs []error) {
	for name := range orders.Streams {
		notice := notices[name]
		r := w.replicaOf(name)
		order := orders.orderFor(name, notice)
		notice = notice.withConsumersChecked(order)

		if order.Action == ActionPreserve && r != nil && !notice.UsesDamagedFiles() {
			preserved, err := w.preserve(r, notice)
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", name, err))
				continue
			}
			notice = preserved
		}
		w.setNotice(notices, notice)
	}
	return errs
}

// chooseRereads returns a predicate that matches the blocks to re-read in full during this check, to find silent
// corruption. It picks those that are due, within the read rate limits.
func (w *watcher) chooseRereads() func(*block) bool {
	now := w.now()
	elapsed := max(0, now.Sub(w.lastCheckAt))
	w.lastCheckAt = now

	// Each group has its own read budget: blocks that a consumer has read, blocks that have grown, and all others.
	consumed, grown, old := blocksToScrub(w.replicasByPriority(), now)

	chosen := map[uint64]bool{} // by inode
	w.consumedBudget.refill(elapsed)
	w.consumedBudget.selectBlocks(consumed, chosen)
	w.activeBudget.refill(elapsed)
	w.activeBudget.selectBlocks(grown, chosen)
	w.scrubBudget.refill(elapsed)
	w.scrubBudget.selectBlocks(old, chosen)

	return func(b *block) bool { return chosen[b.File.Inode] }
}

// blocksToScrub returns the blocks that are due to be re-read to find silent corruption (scrubbed). There are three
// groups, each with a minimum time since the block was last read in full:
//
//   - consumed: a consumer has read from it since then, and may have skipped damage (10 seconds).
//   - grown: the server has appended to it since then (30 seconds).
//   - old: all others (an hour).
//
// It also drops each replica's cached small files once an hour, so that those are re-read too.
func blocksToScrub(replicas []*replica, now time.Time) (consumed, grown, old []*block) {
	for _, r := range replicas {
		for kind, blocks := range map[Part][]block{PartMessages: r.Blocks, PartLog: r.Log} {
			for i := range blocks {
				age := now.Sub(blocks[i].Read).Abs() // Read is the time of the last full read

				// A block that is both consumed and grown waits for the longer of the two times.
				isDueIfConsumed := age >= consumedScrubInterval && (!blocks[i].Grown || age >= grownScrubInterval)
				switch {
				case kind == PartMessages && isDueIfConsumed && r.hasUnverifiedReads(&blocks[i]):
					consumed = append(consumed, &blocks[i])
				case blocks[i].Grown && age >= grownScrubInterval:
					grown = append(grown, &blocks[i])
				case age >= scrubInterval:
					old = append(old, &blocks[i])
				}
			}
		}

		if now.Sub(r.cachedAt).Abs() >= scrubInterval {
			r.dropCaches()
			r.cachedAt = now
		}
	}
	return consumed, grown, old
}
