package main

import (
	"context"
	"log/slog"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/shareaudit"
)

const (
	// shareAuditInterval is the time between two looks at the servers' shares. A share that exists for less time may be missed.
	shareAuditInterval = 5 * time.Second
	// shareNodesInterval is the age at which the list of nodes is read again. That costs more than the look itself.
	shareNodesInterval = time.Minute
)

// auditShares notes the cluster's shares in the audit log, on the primary node.
func auditShares(ctx context.Context, log *slog.Logger, p components) {
	w := &shareWatcher{auditor: shareaudit.Auditor{Store: shareaudit.Bucket{Conn: p.ctrlConn}, Audit: p.audit.Record}}
	lastErr := ""
	runEvery(ctx, shareAuditInterval, func() {
		if !isPrimary(p.view) || p.view.Level() < stream.Level10 {
			w.auditor.Forget()
			return
		}
		switch err := w.check(ctx, p); {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr && ctx.Err() == nil:
			lastErr = err.Error()
			log.Warn("cannot audit the shares between accounts", "err", err)
		}
	})
}

// shareWatcher gives an auditor the shares of the running servers.
type shareWatcher struct {
	auditor     shareaudit.Auditor
	nodes       []string
	nodesReadAt time.Time
}

func (w *shareWatcher) check(ctx context.Context, p components) error {
	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	if time.Since(w.nodesReadAt) >= shareNodesInterval {
		nodes, err := p.view.Nodes(ctx)
		if err != nil {
			return err
		}
		w.nodes, w.nodesReadAt = nodes, time.Now()
	}
	running, responded, err := sys.RequestAppShares(ctx, p.ctrlConn, w.nodes)
	if err != nil {
		return err
	}
	return w.auditor.Check(ctx, running, responded == len(w.nodes), time.Now())
}
