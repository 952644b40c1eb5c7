package recovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/internal/wording"
)

// This file finds the backup with the newest users and permissions. Choosing an older one would undo revocations, so
// dates only decide which files are worth opening. The revisions of their records decide which one is used.

// accessSearch is one search for the newest users and permissions.
type accessSearch struct {
	*Catalog
	full *Candidate // the chosen full backup, which provides the messages

	best        *Candidate // has the newest records so far
	bestRecords *backup.Restorable
	// bestCoversUntil is a time, not in the future, up to which best is known to include all changes. It is zero if there is none.
	bestCoversUntil time.Time

	queue    []*Candidate    // files that have not been examined, latest date first
	verified map[string]bool // by name, so that a second copy isn't fetched
}

// applyNewestAccess finds the backup with the newest users and permissions, and makes choice use those in place of its
// own. It fails if a file that it can't use may hold a later revocation.
func (c *Catalog) applyNewestAccess(ctx context.Context, choice *Choice) error {
	if len(c.unlistedDirs) > 0 {
		dir := c.unlistedDirs[0]
		return bus.E(bus.Invalid, "cannot list directory %s, which may contain newer backups", dir).
			WithHint("make it readable. If it contains no backups, add --ignore-backup %s", dir)
	}

	search := &accessSearch{Catalog: c, full: choice.Full, queue: slices.Clone(c.List), verified: map[string]bool{choice.Full.Name: true}}
	slices.SortStableFunc(search.queue, func(a, b *Candidate) int { return b.latestDate().Compare(a.latestDate()) })
	search.setBest(choice.Full, choice.Restorable)
	if err := search.run(ctx); err != nil || search.best == choice.Full {
		return err
	}

	if err := choice.OverlayIgnoringDates(search.bestRecords); err != nil {
		return fmt.Errorf("%s: %w", search.best, err)
	}
	choice.Access = search.best
	return nil
}

// run searches the backups for the one with the newest users and permissions, and leaves it in s.best. It examines
// every file that isn't clearly older than the best so far. It then examines one older backup too, in case the best
// one's date is wrong without being in the future. If that backup turns out to be newer, the search continues.
func (s *accessSearch) run(ctx context.Context) error {
	for {
		candidate := s.next(s.mayBeNewer)
		isSpotCheck := candidate == nil
		if isSpotCheck {
			candidate = s.next(s.canRevealWrongDate)
		}
		if candidate == nil {
			return nil
		}

		if err := s.examine(ctx, candidate); err != nil || (isSpotCheck && s.best != candidate) {
			return err
		}
	}
}

// canRevealWrongDate reports whether b is suitable for checking the best file's date, although b is dated earlier.
// State backups are preferred, because they are small. A full backup must be clearly older, because backups that were
// taken together have the same records.
func (s *accessSearch) canRevealWrongDate(b *Candidate) bool {
	if slices.ContainsFunc(s.List, func(other *Candidate) bool { return other.Kind == State }) {
		return b.Kind == State
	}
	return b.latestDate().Before(s.bestCoversUntil.Add(-maxClockError))
}

// next removes and returns the first queued file that matches and hasn't been verified yet. It returns nil if there is
// none.
func (s *accessSearch) next(matches func(*Candidate) bool) *Candidate {
	i := slices.IndexFunc(s.queue, func(b *Candidate) bool { return !s.verified[b.Name] && matches(b) })
	if i < 0 {
		return nil
	}
	b := s.queue[i]
	s.queue = slices.Delete(s.queue, i, i+1)
	return b
}

// mayBeNewer reports whether b could have a change that the best file is missing. Full backups from before the chosen
// one don't count: `backup now` makes three within seconds, and each can take hours to download.
func (s *accessSearch) mayBeNewer(b *Candidate) bool {
	isEarlierFull := b.Kind != State && !b.latestDate().After(s.full.CreatedAt) && !s.IsInFuture(s.full)
	return !isEarlierFull && !b.latestDate().Before(s.bestCoversUntil.Add(-maxClockError))
}

// setBest makes b the file with the newest records so far.
func (s *accessSearch) setBest(b *Candidate, records *backup.Restorable) {
	s.best = b
	s.bestRecords = records
	if !s.IsInFuture(b) {
		s.bestCoversUntil = b.CreatedAt
	}
}

// examine is one step in the search for the backup with the newest records (users and permissions). It downloads and
// verifies b, and makes it s.best if its records are newer. It returns an error if b can't be compared, or if b is
// unusable and can't safely be skipped.
func (s *accessSearch) examine(ctx context.Context, b *Candidate) error {
	s.fetchOnce(ctx, b) // a failed download is recorded in b, and reported by the next step
	defer b.release()

	// Verify the signature, and decrypt the file.
	records, err := s.check(ctx, b)
	if err != nil {
		return cmp.Or(ctx.Err(), s.skipUnusable(b, err))
	}
	defer records.Close() // closes only the file, so records can still be kept as the best
	s.verified[b.Name] = true

	isNewer, err := s.isNewer(b, records)
	switch {
	case err != nil:
		return err
	case isNewer:
		s.setBest(b, records)
	// b isn't newer, but it can still tell us how recent s.best is. That helps if s.best has a date in the future,
	// which must be wrong. For example, if b is from Monday, then s.best has all changes up to Monday.
	case s.IsInFuture(s.best) && !s.IsInFuture(b) && b.CreatedAt.After(s.bestCoversUntil):
		s.bestCoversUntil = b.CreatedAt
	}
	return nil
}

// skipUnusable returns an error unless it is safe to continue without b, which can't be used because of cause.
func (s *accessSearch) skipUnusable(b *Candidate, cause error) error {
	hasOtherCopy := slices.ContainsFunc(s.queue, func(other *Candidate) bool { return other.Name == b.Name })

	// A backup with an untrusted signer is safe to skip if the best file is known to cover its date. After a key
	// rotation, the last backups that the old key signed can be only seconds older than the chosen one.
	isFromOldKey := b.Signer != "" && !slices.Contains(s.Trust.Signers, b.Signer) && !b.latestDate().After(s.bestCoversUntil)

	switch {
	case hasOtherCopy:
		s.Console.WarnAlways("trying another copy of the backup: %v", cause)
	case isFromOldKey || !s.mayBeNewer(b):
		s.Console.Infof("Skipping a backup that can't be used, because it is older than the chosen one: %v", cause)
	case b.fetchErr != nil:
		return bus.E(bus.Unavailable, "%w. That backup may contain the latest revocations", cause).
			WithHint("%s. %s", bus.ShellLiteral(fetchHint), ignoreHint(b))
	default:
		return bus.E(bus.Invalid, "%w. That backup may contain the latest revocations", cause).
			WithHint("check that the file is readable, and that you have the newest recovery file. %s; "+signerHint, ignoreHint(b))
	}
	return nil
}

func ignoreHint(b *Candidate) bus.ShellLiteral {
	return bus.ShellLiteral(bus.Command("To continue without that backup, add --ignore-backup %s. When you restore, also use "+
		"--revoked to list the users revoked since the previous backup", b.Name))
}

// isNewer reports whether backup b, whose contents are records, was taken after s.best, the newest backup found so far.
//
// A newer backup includes every change that an older one has, so the contents decide. The dates only break ties and
// serve as a cross-check, because clocks can be wrong. If the order can't be decided, isNewer returns an error.
func (s *accessSearch) isNewer(b *Candidate, records *backup.Restorable) (bool, error) {
	whyNotIncluded := records.CheckIncludes(s.bestRecords)
	bIncludesBest := whyNotIncluded == nil
	bestIncludesB := s.bestRecords.CheckIncludes(records) == nil

	// earlier and later are the two backups in the order of their dates.
	bIsDatedLater := b.CreatedAt.After(s.best.CreatedAt)
	earlier, later := b, s.best
	if bIsDatedLater {
		earlier, later = later, earlier
	}

	// The later date is wrong if it is in the future, or if the times in the file names (namedAt) have the opposite
	// order. The nodes give each state backup a later name than the previous one, even after a clock has been set back.
	isMisdated := s.IsInFuture(later) || (!later.namedAt.IsZero() && earlier.namedAt.After(later.namedAt))

	switch {
	// Each backup has changes that the other lacks. That is harmless if b is from a time whose changes s.best is known
	// to have, as when b predates the cluster's last restore. Otherwise it is an error.
	case !bIncludesBest && !bestIncludesB && b.CreatedAt.After(s.bestCoversUntil):
		return false, bus.E(bus.Invalid, "cannot combine %s with %s: %w", b, s.best, whyNotIncluded).WithHint("%s", ignoreHint(b))
	case !bIncludesBest && !bestIncludesB: // the harmless case
		return false, nil
	// The records are identical, but the configuration files in the backups can still differ. The dates are unreliable,
	// so try the audit logs first.
	case bIncludesBest && bestIncludesB && isMisdated:
		if order := records.CompareAuditLog(s.bestRecords); order != 0 {
			return order > 0, nil
		}
		if s.IsInFuture(later) && !s.IsInFuture(earlier) {
			return b == earlier, nil // prefer the backup whose date isn't in the future
		}
		return bIsDatedLater, nil
	case bIncludesBest && bestIncludesB: // identical records and reliable dates
		return bIsDatedLater, nil
	// One backup includes the other, so it is the newer one, provided that one of these is true.
	case bIncludesBest == bIsDatedLater, // the dates say the same
		isMisdated, // the dates are known to be wrong
		later.CreatedAt.Sub(earlier.CreatedAt) <= maxClockError: // the dates are too close to tell
		return bIncludesBest, nil
	}

	// The dates contradict the records. Revisions go back when nodes are rolled back to disk snapshots, so either file
	// may have the latest revocations.
	return false, bus.E(bus.Invalid, "cannot tell which backup is newer: %s is dated %s, but is missing changes that are in %s, dated %s",
		later, wording.FormatTime(&later.CreatedAt), earlier, wording.FormatTime(&earlier.CreatedAt)).
		WithHint("if the nodes' clocks were ahead, add --ignore-backup %s. If the nodes were rolled back to disk snapshots between "+
			"the two backups, add --ignore-backup %s instead", later.Name, earlier.Name)
}
