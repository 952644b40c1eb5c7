package storecheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// This file verifies all checksums of a replica on request, before a repair copies from it. The background check alone
// may take hours to get to a given file.

// verifyBytes limits how much one step of a verification reads, because the store is locked meanwhile.
const verifyBytes = 256 << 20

// Verification is the outcome of one step of verifying replicas.
type Verification struct {
	Since     time.Time // pass it to the next step
	IsDone    bool      // every file has been read since then
	ReadBytes int64     // the size of the message files that have been

	Damaged   []string // the streams whose corrupt files the server uses
	Unchecked string   // why some files can't be verified, if any
}

// Verify reads the files of the stream id from the disk, or those of all replicated streams if id is empty, and checks
// them while the server is running. It needs no consumer, so it also covers work queue and interest streams. Like Watch,
// it leaves a notice for any damage that it finds.
//
// One call reads only a limited amount. Pass the zero time first, and repeat the call with the result's Since until it
// is done.
func (s *Store) Verify(ctx context.Context, id string, since time.Time) (Verification, error) {
	if since.IsZero() {
		since = s.now()
	}
	result := Verification{Since: since, IsDone: true}
	if s.diskProblem() != nil {
		return result, errors.New("the store's disk is not mounted, or was exchanged")
	}

	unlock, err := s.lock(ctx)
	if err != nil {
		return result, err
	}
	defer unlock()

	if err := s.checkServerVersion(s.readOrders()); err != nil {
		result.Unchecked = err.Error()
		return result, nil
	}
	if err := s.findReplicas(); err != nil {
		return result, err
	}
	notices, err := s.notices()
	if err != nil {
		return result, err
	}

	w := newWatcher(s)
	budget := &readBudget{remaining: verifyBytes}
	for _, r := range slices.Concat(s.replicasByPriority(), s.accountReplicas()) {
		if (id != "" && r.id() != id) || r.raftDir == "" { // a stream with one replica is nobody's source
			continue
		}

		isDone, err := w.verifyReplica(ctx, r, since, budget, notices)
		switch {
		case errors.Is(err, errEncrypted), errors.Is(err, errCompressed):
			result.Unchecked = firstLine(err)
		case err != nil:
			return result, err
		case isUnfitSource(r, notices[r.id()]):
			result.Damaged = append(result.Damaged, r.id())
		case !isDone:
			result.IsDone = false
		}
		result.ReadBytes += r.bytesReadSince(since)
	}

	for _, notice := range w.unsavedNotices {
		if err := s.saveNotice(notice); err != nil {
			return result, err
		}
	}
	return result, nil
}

// isUnfitSource reports whether notice says that the server runs the replica r on corrupt files.
func isUnfitSource(r *replica, notice DamageNotice) bool {
	isCurrent := !r.isAppStream() || notice.isAbout(r) // the application may have recreated the stream
	return isCurrent && (notice.UsesDamagedFiles() || notice.State == StateUnrepaired)
}

func (r *replica) bytesReadSince(since time.Time) (sum int64) {
	for _, b := range r.Blocks {
		if !b.Read.Before(since) {
			sum += b.File.Size
		}
	}
	return sum
}

// verifyReplica inspects r, and reads those of its blocks that weren't read in full since the given time, as far as
// budget allows. It records any damage in notices. isDone reports whether nothing is left to read.
func (w *watcher) verifyReplica(
	ctx context.Context, r *replica, since time.Time, budget *readBudget, notices map[string]DamageNotice,
) (isDone bool, err error) {
	if notices[r.id()].Held { // the server doesn't run the replica
		return true, nil
	}

	isCutShort := false
	mayRead := func(file fileInfo) bool {
		isAllowed := budget.take(file)
		isCutShort = isCutShort || !isAllowed
		return isAllowed
	}
	shouldReread := func(b *block) bool { return b.Read.Before(since) && mayRead(b.File) }

	r.verifiedAt = time.Time{} // an inspection sets it again if it finds nothing new
	r.dropCaches()
	if r.isAppStream() {
		err = w.inspectAppSource(ctx, r, notices, shouldReread, mayRead)
	} else {
		err = errors.Join(w.checkOwnReplicas(ctx, []*replica{r}, notices, shouldReread)...)
	}

	// A replica that the nodes have chosen despite its damage keeps that finding, and there is no better one.
	isAccepted := r.verifiedAt.IsZero() && notices[r.id()].ChosenAsSource
	return isAccepted || (!r.verifiedAt.IsZero() && !isCutShort), err
}

// inspectAppSource inspects one application replica, and records in notices the damage that a second look confirms.
func (w *watcher) inspectAppSource(
	ctx context.Context, r *replica, notices map[string]DamageNotice, shouldReread func(*block) bool, mayRead func(fileInfo) bool,
) error {
	earlierErrs := len(w.accounts.errs)
	if suspect := w.inspectAccountReplica(r, notices, shouldReread, mayRead); suspect != nil && w.pauseToConfirm(ctx) {
		w.confirmAccountFindings([]*inspection{suspect}, notices)
	}
	return errors.Join(w.accounts.errs[earlierErrs:]...)
}

// verifyOrdered takes one step in verifying the streams that the membership service has asked for, and returns those
// that it has found intact since they were first asked for. It sets w.isVerifying while there is more to read.
func (w *watcher) verifyOrdered(ctx context.Context, ids []string, notices map[string]DamageNotice) (intact []string, err error) {
	maps.DeleteFunc(w.verifications, func(id string, _ Verification) bool { return !slices.Contains(ids, id) })

	var errs []error
	budget := &readBudget{remaining: verifyBytes}
	for _, id := range ids {
		r := w.replicaOf(id)
		if r == nil || isUnfitSource(r, notices[id]) {
			continue
		}

		v, hasBegun := w.verifications[id]
		if !hasBegun {
			v.Since = w.now()
		}
		if !v.IsDone {
			v.IsDone, err = w.verifyReplica(ctx, r, v.Since, budget, notices)
			if err != nil {
				errs = append(errs, fmt.Errorf("cannot verify %s: %w", id, err))
			}
		}
		w.verifications[id] = v

		if v.IsDone && !isUnfitSource(r, notices[id]) {
			intact = append(intact, id)
		}
	}

	w.isVerifying = budget.remaining <= 0
	return intact, errors.Join(errs...)
}
