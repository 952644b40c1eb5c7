package main

import (
	"context"
	"time"

	"unibus.internal/services/membership/internal/appmetrics"
)

const appMetricsInterval = 10 * time.Second

// measureAppAccounts keeps the metrics of the application accounts current.
func measureAppAccounts(ctx context.Context, p components) {
	collector := appmetrics.New(p.view, p.node.AppReservations, p.figures.MostConsumers)
	p.registry.MustRegister(collector)
	runEvery(ctx, appMetricsInterval, func() { collector.Refresh(ctx) })
}
