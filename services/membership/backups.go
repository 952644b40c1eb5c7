package main

import (
	"context"
	"path/filepath"
	"time"

	"unibus.internal/internal/backups"
)

// backupCheckInterval is how often a node looks at the record of backups, and for changes that are not in a state backup yet.
const backupCheckInterval = 10 * time.Second

// backupDeclarationPath finds the declaration above the directory tls. A setting for it would need a restart.
func backupDeclarationPath(caFile string) string {
	return filepath.Join(filepath.Dir(caFile), "..", backups.DeclarationFile)
}

// watchBackups runs on every node, so that the alerts survive the loss of any.
func watchBackups(ctx context.Context, p components) {
	p.registry.MustRegister(p.backups)
	_ = p.view.WaitLease(ctx) // otherwise the first run is skipped
	runEvery(ctx, backupCheckInterval, func() { p.backups.Refresh(ctx) })
}
