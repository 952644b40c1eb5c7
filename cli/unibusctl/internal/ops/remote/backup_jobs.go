package remote

import (
	"cmp"
	"context"
	"encoding/base64"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/longwork"
)

// OffsiteSecretsFile is the file on a node that holds all the files of BACKUP_SECRETS, as JSON. A deployment never
// removes files, so separate files would stay forever.
const OffsiteSecretsFile = "creds/offsite.json"

// The jobs of `backup run`, which are the instances of unibus-backup@.service.
const (
	BackupJobFull     = "full"
	BackupJobState    = "state"
	BackupJobFullNow  = "full-now"
	BackupJobStateNow = "state-now"
)

// RunBackupJob starts a backup job on the node and waits for it to finish. It also starts any backup timers that were
// stopped. It doesn't need the deployment lock: the timers can start the same job at any time, and a backup that takes
// hours must not delay a repair.
func (h *Host) RunBackupJob(ctx context.Context, job string) error {
	output, err := h.call(ctx, "backup_start", job)

	// Each backup_wait call returns after about a minute at most, with either the result or a progress line.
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

// NewestBackup returns the path, size and first bytes of the newest complete scheduled backup on the node.
func (h *Host) NewestBackup(ctx context.Context) (StoredBackup, error) {
	output, err := h.Run(ctx, "backup_newest", strconv.Itoa(maxStdoutBytes/2)) // the argument is how many bytes to return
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
