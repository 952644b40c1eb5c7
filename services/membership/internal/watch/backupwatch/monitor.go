// Package backupwatch warns when scheduled backups are overdue. It also warns when a recent change to users or permissions
// has not been backed up off-site.
//
// The backups themselves are made by unibusctl. This package runs in a separate service, so its alerts fire even if the
// backup timer never runs.
package backupwatch

import (
	"context"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/rescue"
)

// Monitor caches the status of the cluster's backups. It is a prometheus.Collector.
type Monitor struct {
	view            *lease.View
	declarationPath string // the file that configures scheduled backups

	mu   sync.Mutex
	last backupSnapshot
}

// backupSnapshot is what Refresh has found out about the backups.
type backupSnapshot struct {
	isKnown        bool // record has been loaded at least once
	declaration    *backups.Declaration
	declarationErr error
	record         backups.Record

	// The progress of the state backups that the operator runs with `backup state`, and of those that unibus schedules.
	operatorRun, scheduled stateProgress
}

// stateProgress describes how up to date one series of state backups (backups of users and permissions) is.
type stateProgress struct {
	isExpected    bool
	newestBackup  string
	oldestPending time.Time // time of the oldest change that isn't backed up; zero if there is none
}

// NewMonitor returns a new Monitor. view must be configured to retain encryption keys (access.Keep.EncryptionKeys).
func NewMonitor(view *lease.View, declarationPath string) *Monitor {
	return &Monitor{view: view, declarationPath: declarationPath}
}

// Refresh reloads the data behind the alerts about overdue backups. It covers full backups, and state backups, which
// hold only the users and permissions. If a lookup fails, its previous result is kept, so the reported ages keep
// growing. Calls must not overlap.
func (m *Monitor) Refresh(ctx context.Context) {
	if _, held := m.view.Lease(); !held {
		return
	}

	nc := m.view.Config().Conn
	snapshot := m.lastSnapshot()
	snapshot.declaration, snapshot.declarationErr = backups.ReadDeclaration(m.declarationPath) // the backup schedule that the operator has configured
	// Read the record of the full backups. Use Update with no change instead of a plain read, because Update also
	// rewrites a record that is about to expire. If backups stopped long ago, nobody else does that, and the alert
	// would vanish with the record.
	if record, err := backups.Update(ctx, nc, m.now(), func(*backups.Record) {}); err == nil {
		snapshot.record = record
		snapshot.isKnown = true
	}

	// State backups come in two series: those that the operator runs, and scheduled ones. Each series has a cursor,
	// which marks the last change that was backed up.
	if cursor, err := rescue.LoadStateCursor(ctx, nc); err == nil {
		snapshot.operatorRun = m.findBackupLag(ctx, snapshot.operatorRun, cursor)
	}

	// Scheduled state backups are expected only with an upload command, and once there are users to back up.
	expectsScheduled := snapshot.declaration != nil && snapshot.declaration.Command != "" && m.view.State().UserRecordCount() > 0
	if !expectsScheduled {
		snapshot.scheduled = stateProgress{}
	} else if cursor, err := (backups.StateCursor{Conn: nc, Declaration: snapshot.declaration}).Load(ctx); err == nil {
		// No scheduled backup has run yet, so there is no cursor. Use a stand-in that says that a backup is pending as
		// of now. V, the format version, must be set for it to count as enabled.
		if !cursor.Enabled() {
			cursor = rescue.StateCursor{V: 1, PendingSince: m.now()}
		}
		snapshot.scheduled = m.findBackupLag(ctx, snapshot.scheduled, cursor)
		// A backup can't be overdue since before it was scheduled. That could appear so if the operator removes the
		// schedule, and restores it a month later: the old cursor is still there.
		if pending := snapshot.scheduled.oldestPending; !pending.IsZero() && pending.Before(snapshot.declaration.WrittenAt) {
			snapshot.scheduled.oldestPending = snapshot.declaration.WrittenAt
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.last = snapshot
}

// findBackupLag finds out how far the backups of users and permissions are behind. cursor describes the newest such
// backup: its file name (Name), and the last change that it includes. The result has the time of the oldest change that
// isn't backed up yet, which is zero if there is none. If the lookup fails, it returns previousResult.
func (m *Monitor) findBackupLag(ctx context.Context, previousResult stateProgress, cursor rescue.StateCursor) stateProgress {
	if !cursor.Enabled() {
		return stateProgress{} // the operator hasn't set up these backups, so none is expected
	}

	// If the cursor already records a pending change, there is no need to search the stream.
	var writes rescue.Writes
	if cursor.PendingSince.IsZero() {
		var err error
		if writes, err = cursor.WritesAfter(ctx, m.view.Config().Conn); err != nil {
			return previousResult
		}
	}

	oldest := cursor.OldestChange(writes, m.view.State())
	// Without a new backup, the oldest pending change can't get newer. But it can seem to, because the stream keeps
	// only a key's latest revisions. For example, Monday's change disappears if the same user is changed often enough
	// afterwards. So keep the earlier time.
	wasPendingBefore := cursor.Name == previousResult.newestBackup && !previousResult.oldestPending.IsZero()
	if wasPendingBefore && oldest.After(previousResult.oldestPending) {
		oldest = previousResult.oldestPending
	}
	return stateProgress{isExpected: true, newestBackup: cursor.Name, oldestPending: oldest}
}

func (m *Monitor) now() time.Time { return m.view.Config().Now() }

func (m *Monitor) lastSnapshot() backupSnapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last
}

// AddTo returns a function that adds the state of the backups to a report on the cluster. It makes no requests.
func (m *Monitor) AddTo(report func() bus.Cluster) func() bus.Cluster {
	return func() bus.Cluster {
		cluster := report()
		cluster.Backups = m.lastSnapshot().status(m.now())
		return cluster
	}
}

// status evaluates the backups as of now. It returns nil until the backup record has been loaded.
func (s backupSnapshot) status(now time.Time) *bus.BackupStatus {
	if !s.isKnown {
		return nil
	}
	status := backups.Judge(s.declaration, s.record, s.stateLag(now), now)
	if s.declarationErr != nil {
		status.Problems = append(status.Problems, bus.BackupProblem{Kind: backups.Failed, What: s.declarationErr.Error(), Next: "unibusctl cluster apply"})
	}
	return &status
}

// stateLag returns how long the oldest change has been waiting for a state backup. It is 0 only if none is waiting.
func (s backupSnapshot) stateLag(now time.Time) (lag time.Duration) {
	for _, p := range []stateProgress{s.operatorRun, s.scheduled} {
		if !p.oldestPending.IsZero() {
			lag = max(lag, time.Millisecond, now.Sub(p.oldestPending))
		}
	}
	return lag
}
