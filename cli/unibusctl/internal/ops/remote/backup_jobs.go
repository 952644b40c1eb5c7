package remote

import (
	"cmp"
	"context"
	"encoding/base64"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// OffsiteSecretsFile is the file on a node with the files of BACKUP_SECRETS, as JSON. A stage removes no file, so separate ones
// would stay for ever.
const OffsiteSecretsFile = "creds/offsite.json"

// The jobs of `backup run`, which are the instances of unibus-backup@.service.
const (
	BackupJobFull     = "full"
	BackupJobState    = "state"
	BackupJobFullNow  = "full-now"
	BackupJobStateNow = "state-now"
)

// CheckBackupUnits returns an error if the inventory declares backups, and the node's release would silently make none.
func (h *Host) CheckBackupUnits(ctx context.Context, inv *inventory.Inventory) error {
	if !inv.Backup.IsDeclared() || h.IsLocal() {
		return nil
	}
	output, err := h.Run(ctx, "backup_units")
	if err == nil && output.Get("release") == "old" {
		return bus.E(bus.Conflict, "the inventory %s schedules backups, but the release on %s is too old to run them", inv.Path, h.Name).
			WithHint("upgrade the nodes: unibusctl cluster apply --programs")
	}
	return err
}

// RunBackupJob runs a job on the node, and waits for its end. It also starts timers that were stopped. It needs no lock: the
// timers start the same job at any time, and a backup of hours must not hold up a repair.
func (h *Host) RunBackupJob(ctx context.Context, job string) error {
	output, err := h.call(ctx, "backup_start", job)
	for err == nil && output.Get("result") == "" {
		output, err = h.Run(ctx, "backup_wait", job)
		if line := output.Get("progress"); line != "" {
			longwork.Report(ctx, func() string { return h.Name + ": " + line })
		}
	}
	if err != nil || output.Get("result") == "success" {
		return err
	}
	return bus.E(bus.Unavailable, "%s: %s", h.Name, cmp.Or(output.Get("error"), "the backup has failed: "+output.Get("result"))).
		WithHint("unibusctl help backups; the log on %s: journalctl -u unibus-backup@%s", h.Name, job)
}

// StoredBackup is a backup on a node.
type StoredBackup struct {
	Path string
	Size int64
	Head []byte // its first bytes, or all of a small one
}

// NewestBackup returns the newest complete one of the node's declared backups.
func (h *Host) NewestBackup(ctx context.Context) (StoredBackup, error) {
	output, err := h.Run(ctx, "backup_newest", strconv.Itoa(maxStdoutBytes/2))
	if err != nil {
		return StoredBackup{}, err
	}
	size, sizeErr := strconv.ParseInt(output.Get("size"), 10, 64)
	head, headErr := base64.StdEncoding.DecodeString(output.Get("head"))
	if cmp.Or(sizeErr, headErr) != nil {
		return StoredBackup{}, bus.E(bus.Internal, "%s: cannot decode the backup received from the node", h.Name)
	}
	return StoredBackup{Path: output.Get("path"), Size: size, Head: head}, nil
}
