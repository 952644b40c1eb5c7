// Package shareaudit writes an audit entry when a share (an export from one application account to another) is added or
// removed.
//
// Shares are set in the nats-server configuration, so there is no API request to audit. Instead, a share counts as
// added once any server has it, and as removed once every server is known to have dropped it. A stored list of the
// shares already audited prevents duplicate entries from other nodes or after a restart.
package shareaudit

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// refreshInterval is the age at which the record is rewritten, long before its bucket would expire it.
const refreshInterval = 24 * time.Hour

// Record lists the shares that exist according to the audit log.
type Record struct {
	Shares   []bus.AppShare
	Revision uint64 // 0: there is no record
	StoredAt time.Time
}

// Store keeps the Record.
type Store interface {
	Load(ctx context.Context) (Record, error)
	// Save replaces the record if it still has this revision.
	Save(ctx context.Context, shares []bus.AppShare, revision uint64) error
}

// Auditor compares the servers' shares with the record. One node at a time should run it, from one goroutine.
type Auditor struct {
	Store Store
	Audit func(context.Context, bus.AuditEntry) error

	// unsaved holds the shares that are already in the audit log, in case saving the record fails. Without it, a full
	// bucket would cause their entries to be repeated at each check.
	unsaved *Record
	// lastInSync is the record as of lastInSyncAt, when this node last saw it agree with the servers.
	lastInSync   *Record
	lastInSyncAt time.Time
}

// Forget makes the next Check read the record, which another node may have changed.
func (a *Auditor) Forget() { a.lastInSync = nil }

// Check writes an audit entry for each share (an export between accounts) that was added or removed since the stored
// record. running lists the shares that any server has, and isComplete says whether all servers responded.
func (a *Auditor) Check(ctx context.Context, running []bus.AppShare, isComplete bool, now time.Time) error {
	// Avoid reading the store if, within the last hour, its record agreed with the servers, and nothing has changed
	// since.
	if a.lastInSync != nil && now.Sub(a.lastInSyncAt).Abs() < time.Hour &&
		len(entriesFor(a.lastInSync.Shares, running, isComplete)) == 0 {
		return nil
	}

	a.lastInSync = nil
	stored, err := a.Store.Load(ctx)
	if err != nil {
		return err
	}

	// audited tracks the shares as the audit log knows them. a.unsaved points to it, so that if the save below fails,
	// the next call continues from there and doesn't audit the same changes again.
	audited := stored
	if a.unsaved != nil && a.unsaved.Revision == stored.Revision {
		audited = *a.unsaved
	}
	a.unsaved = &audited

	// Write the entries before saving the record, so that a crash in between repeats an entry instead of losing it.
	for _, e := range entriesFor(audited.Shares, running, isComplete) {
		if err := a.Audit(ctx,
			bus.AuditEntry{Kind: bus.AuditOutcome, Action: e.action, Result: "ok", Detail: e.share.String()}); err != nil {
			return err
		}
		audited.Shares = e.applyTo(audited.Shares)
	}

	// Save the record if it has changed, or to keep it from expiring.
	isOld := len(stored.Shares) > 0 && now.Sub(stored.StoredAt) >= refreshInterval
	if isOld || !slices.Equal(audited.Shares, stored.Shares) {
		if err := a.Store.Save(ctx, audited.Shares, stored.Revision); err != nil {
			return err
		}
	}

	a.lastInSync, a.lastInSyncAt = &audited, now
	return nil
}

// entry is one change for the audit log.
type entry struct {
	action string
	share  bus.AppShare
}

// entriesFor returns the shares that were removed or added between audited and running. Removals count only if
// isComplete, because a server that didn't respond may still have the share.
func entriesFor(audited, running []bus.AppShare, isComplete bool) (entries []entry) {
	for _, s := range audited {
		if isComplete && !slices.Contains(running, s) {
			entries = append(entries, entry{bus.AuditShareRemove, s})
		}
	}
	for _, s := range running {
		if !slices.Contains(audited, s) {
			entries = append(entries, entry{bus.AuditShareAdd, s})
		}
	}
	return entries
}

// applyTo returns a changed copy of shares.
func (e entry) applyTo(shares []bus.AppShare) []bus.AppShare {
	shares = slices.Clone(shares)
	if e.action == bus.AuditShareAdd {
		return append(shares, e.share)
	}
	return slices.DeleteFunc(shares, func(s bus.AppShare) bool { return s == e.share })
}
