package main

import (
	"context"
	"log/slog"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/shareaudit"
)

// shareAuditInterval is the time between two looks at the servers' shares. One that lasts less may go unnoted.
const shareAuditInterval = 5 * time.Second

// auditShares notes the cluster's shares in the audit log, on the primary node.
func auditShares(ctx context.Context, log *slog.Logger, p components) {
	auditor := &shareaudit.Auditor{Store: shareaudit.Bucket{Conn: p.ctrlConn}, Audit: p.audit.Record}
	lastErr := ""
	runEvery(ctx, shareAuditInterval, func() {
		if !isPrimary(p.view) || p.view.Level() < stream.Level10 {
			auditor.Forget()
			return
		}
		switch err := checkShares(ctx, p, auditor); {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr && ctx.Err() == nil:
			lastErr = err.Error()
			log.Warn("cannot audit the shares between accounts", "err", err)
		}
	})
}

func checkShares(ctx context.Context, p components, auditor *shareaudit.Auditor) error {
	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	nodes, err := p.view.Nodes(ctx)
	if err != nil {
		return err
	}
	running, responded, err := sys.RequestAppShares(ctx, p.ctrlConn, nodes)
	if err != nil {
		return err
	}
	return auditor.Check(ctx, running, responded == len(nodes), time.Now())
}
