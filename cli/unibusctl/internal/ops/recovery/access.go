package recovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file finds the backup with the newest users and permissions. Choosing an older one would undo revocations, so dates only
// decide which files are worth opening. The revisions of their records decide which one is used.

// accessSearch is one search for the newest users and permissions.
type accessSearch struct {
	*Catalog
	full *Candidate // provides the messages

	best        *Candidate // has the newest records so far
	bestRecords *backup.Restorable
	// coveredUntil is a time, not in the future, up to which best is known to include all changes. It is zero if there is none.
	coveredUntil time.Time

	queue    []*Candidate    // files that have not been examined, latest date first
	verified map[string]bool // by name, so that a second copy isn't fetched
}

// takeNewestAccess gives choice the newest users and permissions in the catalog. It fails if a file that it can't use may hold a
// later revocation.
func (c *Catalog) takeNewestAccess(ctx context.Context, choice *Choice) error {
	if len(c.unlistedDirs) > 0 {
		dir := c.unlistedDirs[0]
		return bus.E(bus.Invalid, "cannot list directory %s, which may contain newer backups", dir).
			WithHint("make it readable. If it contains no backups, add --ignore-backup %s", dir)
	}
	s := &accessSearch{Catalog: c, full: choice.Full, queue: slices.Clone(c.List), verified: map[string]bool{choice.Full.Name: true}}
	slices.SortStableFunc(s.queue, func(a, b *Candidate) int { return b.latestDate().Compare(a.latestDate()) })
	s.take(choice.Full, choice.Restorable)
	if err := s.run(ctx); err != nil || s.best == choice.Full {
		return err
	}
	if err := choice.OverlayIgnoringDates(s.bestRecords); err != nil {
		return fmt.Errorf("%s: %w", s.best, err)
	}
	choice.Access = s.best
	return nil
}

// run examines every file that isn't clearly older than the best one. It then examines one older backup too, which reveals a
// wrong date that is no longer in the future.
func (s *accessSearch) run(ctx context.Context) error {
	for {
		b := s.next(s.mayBeNewer)
		isExtra := b == nil
		if isExtra {
			b = s.next(s.canRevealWrongDate)
		}
		if b == nil {
			return nil
		}
		if err := s.examine(ctx, b); err != nil || (isExtra && s.best != b) {
			return err
		}
	}
}

// canRevealWrongDate reports whether b is worth opening although it is dated before the best file. State backups are small, so a
// full one is only used if there are none. It must be clearly older, because backups that were taken together have the same records.
func (s *accessSearch) canRevealWrongDate(b *Candidate) bool {
	if slices.ContainsFunc(s.List, func(other *Candidate) bool { return other.Kind == State }) {
		return b.Kind == State
	}
	return b.latestDate().Before(s.coveredUntil.Add(-maxClockError))
}

// next removes the first file that fits from the queue and returns it, or returns nil.
func (s *accessSearch) next(fits func(*Candidate) bool) *Candidate {
	i := slices.IndexFunc(s.queue, func(b *Candidate) bool { return !s.verified[b.Name] && fits(b) })
	if i < 0 {
		return nil
	}
	b := s.queue[i]
	s.queue = slices.Delete(s.queue, i, i+1)
	return b
}

// mayBeNewer reports whether b could have a change that the best file is missing. Full backups from before the chosen one don't
// count: `backup now` makes three within seconds, and each can take hours to download.
func (s *accessSearch) mayBeNewer(b *Candidate) bool {
	isEarlierFull := b.Kind != State && !b.latestDate().After(s.full.CreatedAt) && !s.IsInFuture(s.full)
	return !isEarlierFull && !b.latestDate().Before(s.coveredUntil.Add(-maxClockError))
}

func (s *accessSearch) take(b *Candidate, records *backup.Restorable) {
	s.best = b
	s.bestRecords = records
	if !s.IsInFuture(b) {
		s.coveredUntil = b.CreatedAt
	}
}

func (s *accessSearch) examine(ctx context.Context, b *Candidate) error {
	s.fetchOnce(ctx, b)
	defer b.release()
	records, err := s.check(ctx, b)
	if err != nil {
		return cmp.Or(ctx.Err(), s.skipUnusable(b, err))
	}
	defer records.Close() // the records stay in memory
	s.verified[b.Name] = true
	isNewer, err := s.isNewer(b, records)
	switch {
	case err != nil:
		return err
	case isNewer:
		s.take(b, records)
	case s.IsInFuture(s.best) && !s.IsInFuture(b) && b.CreatedAt.After(s.coveredUntil):
		s.coveredUntil = b.CreatedAt
	}
	return nil
}

// skipUnusable returns an error unless it is safe to continue without b, which can't be used because of cause.
func (s *accessSearch) skipUnusable(b *Candidate, cause error) error {
	hasOtherCopy := slices.ContainsFunc(s.queue, func(other *Candidate) bool { return other.Name == b.Name })
	// After a key rotation, the last backups that the old key signed can be only seconds older than the chosen one.
	isFromOldKey := b.Signer != "" && !slices.Contains(s.Trust.Signers, b.Signer) && !b.latestDate().After(s.coveredUntil)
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

// isNewer reports whether b was taken after the best file. It returns an error if that can't be decided.
func (s *accessSearch) isNewer(b *Candidate, records *backup.Restorable) (bool, error) {
	mismatch := records.CheckIncludes(s.bestRecords)
	includesBest := mismatch == nil
	isInBest := s.bestRecords.CheckIncludes(records) == nil
	isDatedLater := b.CreatedAt.After(s.best.CreatedAt)
	earlier, later := b, s.best
	if isDatedLater {
		earlier, later = later, earlier
	}
	// The nodes give each state backup a later name than the previous one, even after a clock has been set back.
	isMisdated := s.IsInFuture(later) || (!later.namedAt.IsZero() && earlier.namedAt.After(later.namedAt))
	switch {
	case !includesBest && !isInBest && b.CreatedAt.After(s.coveredUntil):
		return false, bus.E(bus.Invalid, "cannot combine %s with %s: %w", b, s.best, mismatch).WithHint("%s", ignoreHint(b))
	case !includesBest && !isInBest: // for example, b is from before the cluster was last restored
		return false, nil
	case includesBest && isInBest && isMisdated: // the configuration in them can still differ
		if order := records.CompareAuditLog(s.bestRecords); order != 0 {
			return order > 0, nil
		}
		if s.IsInFuture(later) && !s.IsInFuture(earlier) {
			return b == earlier, nil
		}
		return isDatedLater, nil
	case includesBest && isInBest:
		return isDatedLater, nil
	case includesBest == isDatedLater, isMisdated, later.CreatedAt.Sub(earlier.CreatedAt) <= maxClockError:
		return includesBest, nil
	}
	// Revisions go back when nodes are rolled back to disk snapshots, so either file may have the latest revocations.
	return false, bus.E(bus.Invalid, "cannot tell which backup is newer: %s is dated %s, but is missing changes that are in %s, dated %s",
		later, term.FormatTime(&later.CreatedAt), earlier, term.FormatTime(&earlier.CreatedAt)).
		WithHint("if the nodes' clocks were ahead, add --ignore-backup %s. If the nodes were rolled back to disk snapshots between "+
			"the two backups, add --ignore-backup %s instead", later.Name, earlier.Name)
}
