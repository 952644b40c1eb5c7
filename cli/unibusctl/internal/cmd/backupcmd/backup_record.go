package backupcmd

import (
	"context"
	"os"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// auditBackup records a finished backup in the audit log. A backup made with the membership service's key goes into a
// separate hash chain, because that key may not write to the operator's chain.
func auditBackup(ctx context.Context, a *cmdutil.App, live *admin.Live, summary backup.Summary, isMembershipKey bool) {
	host, _ := os.Hostname()
	entry := bus.AuditEntry{
		At: a.Now().UTC(), Kind: bus.AuditOutcome, Action: audit.BackupCreate, Actor: record.DirectActor, Result: "ok",
		Detail: wording.FormatSize(summary.Bytes) + " on " + host,
	}
	if omitted := summary.Omits(); omitted != "" {
		entry.Detail += ", without " + omitted
	}

	if !isMembershipKey {
		live.Config.Audit.RecordAsync(entry)
	} else if err := backup.RecordInChain(ctx, live.Conn, "unibusctl-backup", entry, 5*time.Second); err != nil {
		a.Infof("WARNING: the backup succeeded, but it is not in the audit log. If you have just done an upgrade, run "+
			"`unibusctl cluster apply`. Cause: %v", err)
	}
}

// updateBackupRecord applies change to the cluster's record of backups, from which `status` and the alerts learn about
// manual backups. A failure is only a warning, because the backup itself matters more.
func updateBackupRecord(ctx context.Context, a *cmdutil.App, live *admin.Live, change func(*backups.Record)) {
	if _, err := backups.Update(ctx, live.Conn, a.Now(), change); err != nil {
		a.Infof("WARNING: couldn't record this backup in the cluster, so status and alerts won't reflect it: %v", err)
	}
}
