package main

import (
	"context"
	"time"

	"unibus.internal/services/membership/internal/statebackup"
)

// stateBackupInterval is how often a node looks for changes that no state backup has copied.
const stateBackupInterval = 10 * time.Second

// watchStateBackups exports the age of the oldest such change. Every node does, so that the alert
// outlives any one of them.
func watchStateBackups(ctx context.Context, p components) {
	monitor := statebackup.NewMonitor(p.view)
	p.registry.MustRegister(monitor)
	runEvery(ctx, stateBackupInterval, func() { monitor.Refresh(ctx) })
}
