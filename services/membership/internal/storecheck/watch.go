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
	"syscall"
	"time"

	"unibus.internal/bus/stream"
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
	// nor its modification time. A block that has grown is scrubbed after activeScrubInterval, and any other after
	// scrubInterval. Each kind has its own rate limit, in bytes per second.
	activeScrubInterval = 30 * time.Second
	activeScrubRate     = 512 << 10
	scrubInterval       = time.Hour
	scrubRate           = 256 << 10
	burstTime           = time.Minute

	// A block from which a consumer has read is scrubbed sooner, because the consumer may have skipped a damaged message.
	consumedScrubInterval = 10 * time.Second
	consumedScrubRate     = 4 << 20

	// wakeInterval is how often a pausing Watch looks for new orders and notices.
	wakeInterval = time.Second
	// fileReadCost is charged for each block besides its size, so that many small ones use up the budget too.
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
	unsaved        map[string]DamageNotice // notices that could not be written to disk
	createdNotices map[string]bool         // streams whose first notice this process has made

	accounts accountsWatcher
}

func newWatcher(s *Store) *watcher {
	return &watcher{
		Store: s, activeBudget: readBudget{rate: activeScrubRate}, scrubBudget: readBudget{rate: scrubRate},
		consumedBudget: readBudget{rate: consumedScrubRate},
		lastCheckAt:    s.now(), unsaved: map[string]DamageNotice{}, createdNotices: map[string]bool{},
		accounts: newAccountsWatcher(s.now()),
	}
}

// Watch checks the store while the server is running, until ctx ends or stop returns true. After
// each check it writes a Report to a file, or updates that file's modification time.
func (s *Store) Watch(ctx context.Context, stop func() bool) {
	w := newWatcher(s)
	var written *Report
	publish := func(r Report) {
		r.Resync = s.readResyncState()
		r.HasFailedAtStart = exists(s.failurePath())
		r = s.withDiskProblem(r)
		if now := s.now(); written != nil && reflect.DeepEqual(r, *written) && os.Chtimes(s.reportPath, now, now) == nil {
			return
		}
		if r.Problem != "" && (written == nil || written.Problem != r.Problem) {
			s.log.Error("some files of the store are not checked", "why", r.Problem)
		}
		if err := writeJSON(s.reportPath, r, 0o644, false); err != nil {
			s.log.Error("the report cannot be written", "err", err)
			return
		}
		written = &r
	}
	notices, _ := s.notices() // at once, because the first check may take long; it reports an error too
	publish(newReport(notices, nil))
	for !stop() {
		began := cpuTime() - w.accounts.cost
		inputs := s.statInputs()
		r := w.checkIfDiskUsable(ctx)
		if ctx.Err() != nil {
			return
		}
		publish(r)
		pause := min(max(WatchInterval, cpuShareDivisor*(cpuTime()-w.accounts.cost-began)), maxInterval)
		for waited := time.Duration(0); waited < pause && (waited == 0 || s.statInputs() == inputs); waited += wakeInterval {
			if stream.Pause(ctx, wakeInterval) != nil {
				return
			}
		}
	}
}

// statInputs returns a value that changes when another process writes orders or a notice, or begins the store.
func (s *Store) statInputs() (inputs [4]fileInfo) {
	inputs[0], _ = stat(OrdersPath(s.reportPath))
	inputs[1], _ = stat(s.noticeDir(""))
	inputs[2], _ = stat(resyncStatePath(s.root))
	inputs[3], _ = stat(s.metaGroupFile())
	return inputs
}

// cpuTime returns the processor time that this process has used.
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

func (w *watcher) checkAll(ctx context.Context) Report {
	unlock, err := w.lock(ctx)
	if errors.Is(err, fs.ErrNotExist) {
		return Report{}
	}
	if err == nil {
		defer unlock()
		err = errors.Join(w.recordEmptyStart(), w.findReplicas())
	}
	notices, unread := w.notices()
	maps.Copy(notices, w.unsaved)
	if err = errors.Join(err, unread); err != nil {
		return newReport(notices, err)
	}
	orders := w.readOrders()
	doubtsErr := errors.Join(w.finishResync(orders.Resync), w.saveSkips(orders.Resync))
	if err := w.checkServerVersion(orders); err != nil {
		return newReport(w.withdrawFindings(notices), err)
	}
	for name, n := range notices {
		if !IsAccountStream(name) {
			w.setNotice(notices, w.noticeForGroup(n, w.replicas[name]))
		}
	}
	errs := append(w.executeLiveOrders(orders, notices), doubtsErr)
	suspects := w.checkReplicas(w.replicasByPriority(), notices, w.chooseRereads(), &errs)
	if len(suspects) > 0 && stream.Pause(ctx, confirmDelay) == nil && w.diskProblem() == nil && w.findReplicas() == nil {
		var again []*replica
		for _, in := range suspects {
			if w.replicas[in.Stream] == in.replica { // not deleted or made anew meanwhile
				in.dropCaches()
				again = append(again, in.replica)
			}
		}
		for _, in := range w.checkReplicas(again, notices, suspectBlocks(suspects), &errs) {
			w.recordFinding(in, notices)
		}
	}
	errs = append(errs, w.checkAccounts(ctx, orders, notices)...)
	for name, n := range notices {
		if w.replicas[name] == nil && n.State == StateInUse && !exists(w.quarantineDir(name, firstDir)) {
			// the stream was deleted
			delete(notices, name)
			errs = append(errs, os.RemoveAll(w.noticeDir(name)))
			delete(w.unsaved, name)
		}
	}
	for name, n := range w.unsaved {
		if w.saveNotice(n) == nil {
			delete(w.unsaved, name)
		}
	}
	if failure, err := os.ReadFile(w.failurePath()); err == nil {
		errs = append(errs, fmt.Errorf("the check before the server's start has failed: %s", failure))
	}
	report := newReport(notices, errors.Join(errs...))
	report.Stalled = w.stalledStreams()
	return report
}

// checkReplicas inspects the given replicas and returns the inspections that found damage. It updates the saved state
// (ledger) only of undamaged replicas. Errors are appended to *errs.
func (w *watcher) checkReplicas(
	all []*replica, notices map[string]DamageNotice, reread func(*block) bool, errs *[]error,
) (suspects []*inspection) {
	for _, r := range all {
		n := notices[r.Stream]
		if n.Held || n.isVerdictFinal() {
			continue
		}
		in, err := w.inspect(r, false, reread)
		switch {
		case errors.Is(err, errSnapshotChanged), n.isAcceptedDamage(in):
			continue
		case err == nil && len(in.findings) == 0:
			if n, err = w.upgradeOldNotice(n, in); err == nil {
				w.setNotice(notices, n.withoutObsoleteQuarantine(in))
				err = w.commitInspection(in)
			}
		case err == nil && (n.State != StateInUse || in.hasDamage(PartMessages)):
			suspects = append(suspects, in)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // somebody has just moved the store away
			*errs = append(*errs, fmt.Errorf("%s: %w", r.Stream, err))
		}
	}
	return suspects
}

// suspectBlocks returns a predicate that matches the blocks that the given inspections read from the beginning. It is
// used to read those blocks again when confirming suspected damage.
func suspectBlocks(suspects []*inspection) func(*block) bool {
	chosen := map[uint64]bool{}
	for _, in := range suspects {
		for _, b := range slices.Concat(in.nextLedger.Blocks, in.nextLedger.Log) {
			if b.Read.Equal(in.now) {
				chosen[b.File.Inode] = true
			}
		}
	}
	return func(b *block) bool { return chosen[b.File.Inode] }
}

// recordFinding logs the confirmed damage from an inspection and updates the replica's notice. It deletes a damaged
// index right away.
func (w *watcher) recordFinding(in *inspection, notices map[string]DamageNotice) {
	for _, d := range in.findings {
		w.log.Error("a replica is damaged", "stream", in.id(), "what", d.description)
		if d.part == PartIndex { // the server reads it only when it starts
			_ = in.repairMetadataFile(d) // or the next check finds it again
		}
	}
	if _, known := notices[in.id()]; !known {
		w.createdNotices[in.id()] = true
	}
	w.setNotice(notices, w.noticeForGroup(notices[in.id()].withFindings(in), in.replica))
}

// setNotice replaces one of the notices, and queues it for saving if it has changed.
func (w *watcher) setNotice(notices map[string]DamageNotice, n DamageNotice) {
	if n != notices[n.Stream] {
		notices[n.Stream] = n
		w.unsaved[n.Stream] = n
	}
}

// withdrawFindings removes the notices that this process has made before it learned that it cannot read the files of
// the server. It returns the remaining notices.
func (w *watcher) withdrawFindings(notices map[string]DamageNotice) map[string]DamageNotice {
	for name := range w.createdNotices {
		if !exists(w.quarantineDir(name, firstDir)) && os.RemoveAll(w.noticeDir(name)) == nil {
			delete(notices, name)
			delete(w.unsaved, name)
		}
	}
	clear(w.createdNotices)
	return notices
}

// executeLiveOrders carries out the orders that need no restart of the server.
func (w *watcher) executeLiveOrders(orders Orders, notices map[string]DamageNotice) (errs []error) {
	for name := range orders.Streams {
		n := notices[name]
		r := w.replicaOf(name)
		order := orders.orderFor(name, n)
		n = n.withConsumersChecked(order)
		if order.Action == ActionPreserve && r != nil && !n.UsesDamagedFiles() {
			preserved, err := w.preserve(r, n)
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", name, err))
				continue
			}
			n = preserved
		}
		w.setNotice(notices, n)
	}
	return errs
}

// chooseRereads returns a predicate that matches the blocks to re-read in full during this check, to find silent
// corruption. It picks those that are due, within the read rate limits.
func (w *watcher) chooseRereads() func(*block) bool {
	now := w.now()
	elapsed := max(0, now.Sub(w.lastCheckAt))
	w.lastCheckAt = now
	passed, grown, old := blocksToScrub(w.replicasByPriority(), now)
	chosen := map[uint64]bool{}
	w.consumedBudget.refill(elapsed)
	w.consumedBudget.selectBlocks(passed, chosen)
	w.activeBudget.refill(elapsed)
	w.activeBudget.selectBlocks(grown, chosen)
	w.scrubBudget.refill(elapsed)
	w.scrubBudget.selectBlocks(old, chosen)
	return func(b *block) bool { return chosen[b.File.Inode] }
}

// blocksToScrub returns the blocks that are due to be read again: those that a consumer has passed, those that have grown, and the
// others. It also lets the replicas read their small files again when those are due.
func blocksToScrub(all []*replica, now time.Time) (passed, grown, old []*block) {
	for _, r := range all {
		for kind, blocks := range map[Part][]block{PartMessages: r.Blocks, PartLog: r.Log} {
			for i := range blocks {
				age := now.Sub(blocks[i].Read).Abs()
				isResting := age >= consumedScrubInterval && (!blocks[i].Grown || age >= activeScrubInterval)
				switch {
				case kind == PartMessages && isResting && r.hasUnverifiedReads(&blocks[i]):
					passed = append(passed, &blocks[i])
				case blocks[i].Grown && age >= activeScrubInterval:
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
	return passed, grown, old
}
