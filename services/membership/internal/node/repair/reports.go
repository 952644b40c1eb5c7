package repair

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file supplies what the node publishes about its repairs, in its health reports and in its stats.

// Report is the part of a health report that is about the recovery of streams.
type Report struct {
	Recovers bool                     `json:"recovers,omitempty"` // the node takes part in recovery, because it runs a store check
	Troubled []string                 `json:"troubled,omitempty"` // the streams whose replicas this node asks its peers to describe
	Copies   map[string]replicaStatus `json:"copies,omitempty"`   // by stream

	EmptyStart  emptyStartReport `json:"empty_start"`         // rc.7 and rc.8 suspend some repairs if it is absent
	Doubted     []string         `json:"doubted,omitempty"`   // the streams whose replica is a suspect for a reason other than an empty start
	IsRepairing bool             `json:"repairing,omitempty"` // the node expects to resync its suspects automatically

	Verifies bool     `json:"verifies,omitempty"` // the node verifies the checksums of the streams that its peers doubt
	Verified []string `json:"verified,omitempty"` // those of them that it has found intact
}

// Report returns what this node tells its peers about its damaged and suspect replicas.
func (m *Manager) Report() Report {
	m.mu.Lock()
	defer m.mu.Unlock()
	report := m.recovery.local
	m.addSuspectsLocked(&report)
	m.addVerifiedLocked(&report)
	return report
}

// ReportDue signals that the peers should get this node's Report at once.
func (m *Manager) ReportDue() <-chan struct{} { return m.reportDue }

// Summary is the state of a node's repairs at one moment, for its stats.
type Summary struct {
	WarnsOfResync bool                      // a resync is running, and Warnings says so
	RecordCounts  []replica.Report          // the newest counts of the records in the local users bucket
	Damage        []storecheck.DamageNotice // the corrupt local replicas
	Warnings      []bus.NodeFault
}

// Summary returns the current state of this node's repairs.
func (m *Manager) Summary() Summary {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Summary{
		WarnsOfResync: m.resyncResultLocked().warnsOfResync(),
		RecordCounts:  m.recordCounts,
		Damage:        sharedNotices(m.storeReport),
		Warnings:      slices.Concat(m.recovery.warnings, m.resyncWarningsLocked(), storeWarnings(m.cfg.Node, m.storeReport)),
	}
}

// StatsDue signals that the node should publish its stats early, because the warnings in Summary have changed.
func (m *Manager) StatsDue() <-chan struct{} { return m.statsDue }

// sharedNotices returns the notices about this node's corrupt replicas in the form that it sends to its peers, at most
// reporting.MaxNotices of them.
func sharedNotices(report storecheck.Report) []storecheck.DamageNotice {
	notices := slices.Clone(report.Notices[:min(len(report.Notices), reporting.MaxNotices)])
	for i := range notices {
		// Exposure lists the lost messages and the consumers' positions. Omit it, because its size grows with the
		// number of consumers.
		notices[i].Exposure = nil
	}
	return notices
}

// IsStoreUninspected reports whether the store check has yet to look for lost messages in the application streams. An
// inspection counts only if the server had created all its streams when it began.
//
// currentSince is the start of the first health check that found the server's metadata current, or zero if it isn't.
func (m *Manager) IsStoreUninspected(currentSince time.Time) bool {
	if m.cfg.StoreReport == "" {
		return false // there is no store check to wait for
	}

	// The server may have answered that health check up to reporting.CheckTimeout later, so the inspection must have
	// begun after that. Compare ages rather than times, because the age of currentSince stays right if the clock is set
	// back.
	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	return currentSince.IsZero() || now.Sub(m.storeReport.AccountsInspectedAt) > now.Sub(currentSince)-reporting.CheckTimeout
}

// UnrepairedStreams describes the damage in each local replica that can't be repaired, by stream ID. It returns at most
// reporting.MaxNotices entries.
func (m *Manager) UnrepairedStreams() map[string]string {
	m.mu.Lock()
	defer m.mu.Unlock()

	damageByStream := map[string]string{}
	for _, notice := range m.storeReport.Notices {
		if notice.State == storecheck.StateUnrepaired && len(damageByStream) < reporting.MaxNotices {
			damageByStream[notice.Stream] = notice.What
		}
	}
	return damageByStream
}
