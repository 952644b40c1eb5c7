package main

import (
	"context"
	"time"

	"unibus.internal/services/membership/internal/accounts/appmetrics"
)

const appMetricsInterval = 10 * time.Second

// measureAppAccounts refreshes the metrics of the application accounts periodically, until ctx is canceled.
func measureAppAccounts(ctx context.Context, svc components) {
	collector := appmetrics.New(svc.view, svc.node.AppReservations, svc.appStats.MostConsumers)
	svc.registry.MustRegister(collector)
	runEvery(ctx, appMetricsInterval, func() { collector.Refresh(ctx) })
}
