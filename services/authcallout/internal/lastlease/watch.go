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

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/tick"
)

const (
	checkInterval = 2 * time.Second
	// startupGrace is how long a service that was down may try to get a lease. Its last lease is old even on a healthy
	// node, whose connections the other auth services have checked meanwhile.
	startupGrace = 2 * lease.MaxLease
	// maxRestartTime is the longest gap between two checks that doesn't count as downtime. So a service that keeps
	// crashing, or that its watchdog keeps killing, does not get startupGrace again and again.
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
	HeldAt       time.Time `json:"held_at"`       // when the service last had a lease
	CheckedAt    time.Time `json:"checked_at"`    // when it last checked
	PresentSince time.Time `json:"present_since"` // since when the service has run, apart from restarts
}

// observe updates the history after a check, made at now, of whether the service has a lease. HeldAt becomes the last
// time that it had one. PresentSince becomes the time that the service came back from its last real downtime, from
// which it has startupGrace to get a lease. A restart within maxRestartTime doesn't count as downtime.
func (h *history) observe(hasLease bool, now time.Time) {
	gap := now.Sub(h.CheckedAt)

	// If the clock was set back, say by an hour, move the saved times back by an hour too. Otherwise the time without
	// a lease would shrink.
	if gap < 0 {
		h.HeldAt = h.HeldAt.Add(gap)
		h.PresentSince = h.PresentSince.Add(gap)
	}
	if gap > maxRestartTime { // the service was down, so it gets a new startupGrace
		h.PresentSince = now
	}

	if hasLease {
		h.HeldAt = now
	}
	h.CheckedAt = now
}

// isOverdue reports whether the node's connections must be closed, because the service has had no lease for ttl
// although it had time to get one. It is a pure function.
func isOverdue(h history, ttl time.Duration) bool {
	isGraceOver := h.CheckedAt.Sub(h.PresentSince) >= startupGrace
	return isGraceOver && h.CheckedAt.Sub(h.HeldAt) >= ttl
}

// Watch regularly checks whether the service holds its lease, the proof that its access data is current, until ctx is
// canceled. It saves when the lease was last held, so that a restart doesn't reset that time. It calls cfg.OnOverdue at
// each check while there has been no lease for cfg.TTL.
func Watch(ctx context.Context, cfg Config) {
	file := historyFile{dir: cfg.Dir, log: cfg.Log}
	leases := file.load()

	// Save in the background. A disk that hangs must not delay OnOverdue, which closes the clients' connections.
	toSave := make(chan history, 1)
	var saving sync.WaitGroup
	saving.Go(func() { file.saveEach(toSave) })
	defer saving.Wait()
	defer close(toSave)

	for ctx.Err() == nil {
		_, hasLease := cfg.Lease()
		leases.observe(hasLease, cfg.Now().Round(0)) // drop the monotonic reading: only the wall clock outlasts a restart
		if isOverdue(leases, cfg.TTL) {
			cfg.OnOverdue()
		}

		select {
		case toSave <- leases:
		default: // the saver is still busy, so skip this one
		}
		select {
		case <-ctx.Done():
		case <-tick.NextTick(time.Now(), checkInterval):
		}
	}
}
