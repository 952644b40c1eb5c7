// Package statebackup monitors whether access changes reach the operator's off-site backup.
// unibusctl backup state makes the backups, so the alert also fires when no timer runs at all.
package statebackup

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus/lease"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
)

// Monitor is a prometheus.Collector that exports the age of the oldest control-plane change that has not been backed
// up. It exports nothing unless state backups are configured.
type Monitor struct {
	view *lease.View

	mu                  sync.Mutex
	enabled             bool
	newestBackup        string    // file name of the newest state backup
	oldestPendingChange time.Time // time of the oldest change that is not backed up; zero if there is none
}

// NewMonitor returns a new Monitor. view must be configured to retain encryption keys (access.Keep.EncryptionKeys).
func NewMonitor(view *lease.View) *Monitor { return &Monitor{view: view} }

// Refresh finds the oldest change that has not been backed up. If the lookup fails, the previous result is kept, so the
// exported age keeps growing.
func (m *Monitor) Refresh(ctx context.Context) {
	if _, held := m.view.Lease(); !held || m.view.Level() < stream.Level8 {
		return
	}
	nc := m.view.Config().Conn
	cursor, err := rescue.LoadStateCursor(ctx, nc)
	var writes rescue.Writes
	if err == nil && cursor.Enabled() && cursor.PendingSince.IsZero() {
		writes, err = cursor.WritesAfter(ctx, nc)
	}
	if err != nil {
		return
	}
	oldest := cursor.OldestChange(writes, m.view.State())
	m.mu.Lock()
	defer m.mu.Unlock()
	// The stream keeps only the last revisions of a key, so the first write may have been dropped.
	if cursor.Name == m.newestBackup && !m.oldestPendingChange.IsZero() && oldest.After(m.oldestPendingChange) {
		oldest = m.oldestPendingChange
	}
	m.enabled = cursor.Enabled()
	m.newestBackup = cursor.Name
	m.oldestPendingChange = oldest
}

func ageDesc() *prometheus.Desc {
	return prometheus.NewDesc("unibus_backup_uncopied_change_age_seconds",
		"Age of the oldest change of control-plane state that no state backup has copied; 0 if there is none. Missing unless state backups are set up.", nil, nil)
}

// Describe implements prometheus.Collector.
func (*Monitor) Describe(to chan<- *prometheus.Desc) { to <- ageDesc() }

// Collect implements prometheus.Collector. It makes no requests.
func (m *Monitor) Collect(to chan<- prometheus.Metric) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.enabled {
		return
	}
	age := time.Duration(0)
	if !m.oldestPendingChange.IsZero() {
		age = max(time.Millisecond, m.view.Config().Now().Sub(m.oldestPendingChange))
	}
	to <- prometheus.MustNewConstMetric(ageDesc(), prometheus.GaugeValue, age.Seconds())
}
