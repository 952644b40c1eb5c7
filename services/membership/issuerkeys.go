package main

import (
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/services/membership/internal/accounts/issuerkeys"
)

// newIssuerKeys returns the fetcher of the signing keys with which workload tokens are verified.
func newIssuerKeys(nc *nats.Conn, view *lease.View, store *change.Store, auditWriter *audit.Writer, log *slog.Logger) *issuerkeys.Fetcher {
	return issuerkeys.New(issuerkeys.Config{
		Admin:     admin.New(admin.Config{Conn: nc, View: view, Store: store, Audit: auditWriter, Now: time.Now}),
		IsPrimary: func() bool { return isPrimary(view) },
		Log:       log,
	})
}
