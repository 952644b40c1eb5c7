package main

import (
	"context"
	"path/filepath"
	"time"

	"unibus.internal/internal/backup/backups"
)

// backupCheckInterval is how often a node reads the record of backups, and looks for changes that no backup of the
// control-plane state contains yet.
const backupCheckInterval = 10 * time.Second

// backupDeclarationPath returns the path of the backup schedule, which is in the parent of the CA file's directory. The
// path is derived because adding a setting for it would need a restart.
func backupDeclarationPath(caFile string) string {
	return filepath.Join(filepath.Dir(caFile), "..", backups.DeclarationFile)
}

// watchBackups keeps the status and metrics of backups up to date, until ctx is canceled. It runs on every node, so
// that the alerts survive the loss of any one.
func watchBackups(ctx context.Context, svc components) {
	svc.registry.MustRegister(svc.backups)
	_ = svc.view.WaitLease(ctx) // otherwise the first run is skipped
	runEvery(ctx, backupCheckInterval, func() { svc.backups.Refresh(ctx) })
}
