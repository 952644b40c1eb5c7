package main

import (
	"context"
	"time"

	"unibus.internal/services/membership/internal/statebackup"
)

// stateBackupInterval is how often a node looks for changes that are not in a state backup yet.
const stateBackupInterval = 10 * time.Second

// watchStateBackups exports the age of the oldest change that is not backed up. Every node does so,
// so that the alert survives the loss of any node.
func watchStateBackups(ctx context.Context, p components) {
	monitor := statebackup.NewMonitor(p.view)
	p.registry.MustRegister(monitor)
	runEvery(ctx, stateBackupInterval, func() { monitor.Refresh(ctx) })
}
