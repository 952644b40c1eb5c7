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
	"unibus.internal/bus/lease"
	"unibus.internal/bus/rescue"
	"unibus.internal/internal/backups"
)

// Monitor has the latest reading of the cluster's backups. It is a prometheus.Collector.
type Monitor struct {
	view            *lease.View
	declarationPath string

	mu   sync.Mutex
	last reading
}

type reading struct {
	isKnown        bool
	declaration    *backups.Declaration
	declarationErr error
	record         backups.Record

	ofTimers, ofDeclaration stateProgress
}

// stateProgress is how far one series of state backups has come.
type stateProgress struct {
	isExpected    bool
	newestBackup  string
	oldestPending time.Time // of the oldest change that is not backed up; zero if there is none
}

// NewMonitor returns a new Monitor. view must be configured to retain encryption keys (access.Keep.EncryptionKeys).
func NewMonitor(view *lease.View, declarationPath string) *Monitor {
	return &Monitor{view: view, declarationPath: declarationPath}
}

// Refresh takes a new reading. If a lookup fails, its previous result is kept, so the ages keep growing. Calls must not overlap.
func (m *Monitor) Refresh(ctx context.Context) {
	if _, held := m.view.Lease(); !held || m.view.Level() < backups.MinLevel {
		return
	}
	nc := m.view.Config().Conn
	r := m.lastReading()
	r.declaration, r.declarationErr = backups.ReadDeclaration(m.declarationPath)
	// An update without a change keeps the record from expiring, which would end the alert about a timer that is long gone.
	if record, err := backups.Update(ctx, nc, m.now(), func(*backups.Record) {}); err == nil {
		r.record = record
		r.isKnown = true
	}
	if cursor, err := rescue.LoadStateCursor(ctx, nc); err == nil {
		r.ofTimers = m.advance(ctx, r.ofTimers, cursor)
	}
	expectsCopies := r.declaration != nil && r.declaration.Command != "" && m.view.State().UserRecordCount() > 0
	if !expectsCopies {
		r.ofDeclaration = stateProgress{}
	} else if cursor, err := (backups.StateCursor{Conn: nc, Declaration: r.declaration}).Load(ctx); err == nil {
		if !cursor.Enabled() { // no timer has run yet
			cursor = rescue.StateCursor{V: 1, PendingSince: m.now()}
		}
		r.ofDeclaration = m.advance(ctx, r.ofDeclaration, cursor)
		// A command that is declared again finds its old cursor.
		if pending := r.ofDeclaration.oldestPending; !pending.IsZero() && pending.Before(r.declaration.WrittenAt) {
			r.ofDeclaration.oldestPending = r.declaration.WrittenAt
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.last = r
}

// advance finds the oldest change after a cursor.
func (m *Monitor) advance(ctx context.Context, before stateProgress, cursor rescue.StateCursor) stateProgress {
	if !cursor.Enabled() {
		return stateProgress{}
	}
	var writes rescue.Writes
	if cursor.PendingSince.IsZero() {
		var err error
		if writes, err = cursor.WritesAfter(ctx, m.view.Config().Conn); err != nil {
			return before
		}
	}
	oldest := cursor.OldestChange(writes, m.view.State())
	// The stream keeps only the last revisions of a key, so the first write may have been dropped.
	if cursor.Name == before.newestBackup && !before.oldestPending.IsZero() && oldest.After(before.oldestPending) {
		oldest = before.oldestPending
	}
	return stateProgress{isExpected: true, newestBackup: cursor.Name, oldestPending: oldest}
}

func (m *Monitor) now() time.Time { return m.view.Config().Now() }

func (m *Monitor) lastReading() reading {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last
}

// AddTo returns a function that adds the state of the backups to a report on the cluster. It makes no requests.
func (m *Monitor) AddTo(report func() bus.Cluster) func() bus.Cluster {
	return func() bus.Cluster {
		cluster := report()
		cluster.Backups = m.lastReading().status(m.now())
		return cluster
	}
}

func (r reading) status(now time.Time) *bus.BackupStatus {
	if !r.isKnown {
		return nil
	}
	s := backups.Judge(r.declaration, r.record, r.stateLag(now), now)
	if r.declarationErr != nil {
		s.Problems = append(s.Problems, bus.BackupProblem{Kind: backups.Failed, What: r.declarationErr.Error(), Next: "unibusctl cluster apply"})
	}
	return &s
}

func (r reading) stateLag(now time.Time) (lag time.Duration) {
	for _, p := range []stateProgress{r.ofTimers, r.ofDeclaration} {
		if !p.oldestPending.IsZero() {
			lag = max(lag, time.Millisecond, now.Sub(p.oldestPending))
		}
	}
	return lag
}
