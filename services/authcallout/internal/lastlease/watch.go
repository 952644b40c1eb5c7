// Package lastlease detects when an auth service has gone too long without a lease (a quorum's confirmation that its access
// data is current). The node may have missed revocations in that time, so the service must close the node's client
// connections.
//
// The time of the last lease is saved in a file, so a restart doesn't affect the deadline. If the file is missing, the
// service fails closed and assumes that its last lease was long ago.
package lastlease

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
)

const (
	checkInterval = 2 * time.Second
	// returnGrace is how long a service that was away may try to get a lease. Its last one is old even on a healthy node, whose
	// connections the other auth services have checked meanwhile.
	returnGrace = 2 * lease.MaxLease
	// maxRestartTime is the longest gap between two checks after which the service has not been away. So one that crashes, or that
	// its watchdog ends, does not get returnGrace again and again.
	maxRestartTime = 45 * time.Second
)

// Config configures Watch.
type Config struct {
	Dir       string // for the file; empty: nothing outlasts a restart
	TTL       time.Duration
	Lease     func() (until time.Time, held bool)
	OnOverdue func() // called at each check while there has been no lease for TTL
	Log       *slog.Logger
	Now       func() time.Time
}

// history is what a service knows about its leases. The zero value knows of none.
type history struct {
	HeldAt       time.Time `json:"held_at"`
	CheckedAt    time.Time `json:"checked_at"`
	PresentSince time.Time `json:"present_since"` // since when the service has run, apart from restarts
}

func (h *history) observe(hasLease bool, now time.Time) {
	gap := now.Sub(h.CheckedAt)
	if gap < 0 { // the clock was set back, which must not prolong the wait
		h.HeldAt = h.HeldAt.Add(gap)
		h.PresentSince = h.PresentSince.Add(gap)
	}
	if gap > maxRestartTime {
		h.PresentSince = now
	}
	if hasLease {
		h.HeldAt = now
	}
	h.CheckedAt = now
}

// isOverdue reports whether the node's connections must end. It is a pure function.
func isOverdue(h history, ttl time.Duration) bool {
	hasTried := h.CheckedAt.Sub(h.PresentSince) >= returnGrace
	return hasTried && h.CheckedAt.Sub(h.HeldAt) >= ttl
}

// Watch follows the lease until ctx ends.
func Watch(ctx context.Context, cfg Config) {
	file := historyFile{dir: cfg.Dir, log: cfg.Log}
	past := file.load()
	unsaved := make(chan history, 1)
	var saving sync.WaitGroup
	saving.Go(func() { file.saveEach(unsaved) })
	defer saving.Wait()
	defer close(unsaved)
	for ctx.Err() == nil {
		_, hasLease := cfg.Lease()
		past.observe(hasLease, cfg.Now().Round(0)) // only the wall clock outlasts a restart
		if isOverdue(past, cfg.TTL) {
			cfg.OnOverdue()
		}
		select {
		case unsaved <- past:
		default: // a disk that hangs must keep no connection open
		}
		select {
		case <-ctx.Done():
		case <-bus.NextTick(time.Now(), checkInterval):
		}
	}
}
