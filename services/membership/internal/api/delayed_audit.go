package api

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/internal/atomicfile"
)

// pendingAuditFile exists in the state directory while a change has been made whose audit entry isn't stored yet.
const pendingAuditFile = "audit-pending"

// delayedAudit watches the audit entries that weren't stored in time, as during a leader election. It counts a failure
// only if the retries fail too, or if the service stops while the entry of a completed change is still waiting.
type delayedAudit struct {
	stateDir     string // empty: a stop goes unnoticed
	log          *slog.Logger
	countFailure func()

	mu      sync.Mutex
	pending int // waiting entries of changes that were made anyway
}

// checkPreviousRun counts a failure if the service's previous run made a change, but stopped before its audit entry was
// stored. Call it before the first call to watch.
func (d *delayedAudit) checkPreviousRun() {
	if d.stateDir != "" && os.Remove(filepath.Join(d.stateDir, pendingAuditFile)) == nil {
		d.log.Error("the service stopped before a change was written to the audit log; look for an earlier \"attempt not recorded\"")
		d.countFailure()
	}
}

// watch waits for the result of the retries to store attempt. proceeds says whether the change was made anyway.
func (d *delayedAudit) watch(attempt bus.AuditEntry, proceeds bool, result <-chan error) {
	if proceeds {
		d.addPending(1)
		defer d.addPending(-1)
	}

	if err := <-result; err != nil {
		d.log.Error("attempt still not recorded", "action", attempt.Action, "request", attempt.Request, "err", err)
		d.countFailure()
		return
	}
	d.log.Info("attempt recorded late", "action", attempt.Action, "request", attempt.Request)
}

// addPending changes the number of waiting entries, and creates or removes pendingAuditFile to match.
func (d *delayedAudit) addPending(delta int) {
	if d.stateDir == "" {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	wasPending := d.pending > 0
	d.pending += delta

	var err error
	switch path := filepath.Join(d.stateDir, pendingAuditFile); {
	case d.pending == 0:
		if err = os.Remove(path); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	case !wasPending:
		// Without the file, a crash would hide the gap, so report it at once.
		if err = atomicfile.Write(path, nil, 0o600, atomicfile.SyncFileAndDir); err != nil {
			d.countFailure()
		}
	}
	if err != nil {
		d.log.Warn("cannot record whether audit entries are waiting", "err", err)
	}
}
