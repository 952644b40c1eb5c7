package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/accounts/appwatch"
	"unibus.internal/services/membership/internal/accounts/connevents"
	"unibus.internal/services/membership/internal/accounts/issuerkeys"
	"unibus.internal/services/membership/internal/accounts/leafguard"
	"unibus.internal/services/membership/internal/accounts/streamaudit"
	"unibus.internal/services/membership/internal/accounts/violations"
	"unibus.internal/services/membership/internal/api"
	"unibus.internal/services/membership/internal/api/apicert"
	"unibus.internal/services/membership/internal/node"
	"unibus.internal/services/membership/internal/node/assignments"
	"unibus.internal/services/membership/internal/node/health"
	"unibus.internal/services/membership/internal/node/partition"
	"unibus.internal/services/membership/internal/rooms/gateway"
	"unibus.internal/services/membership/internal/rooms/presence"
	"unibus.internal/services/membership/internal/rooms/queues"
	"unibus.internal/services/membership/internal/rooms/recorder"
	"unibus.internal/services/membership/internal/watch/backupwatch"
	"unibus.internal/services/membership/internal/watch/statekeeper"
)

// certReloadInterval is how often the certificate files are checked for changes. It is short, because an operator who
// renews certificates checks each node before moving on to the next.
const certReloadInterval = 5 * time.Second

// hookWarningInterval is the interval at which a node looks for hooks that expire soon.
const hookWarningInterval = 10 * time.Second

// forecastCheckInterval is how often a node checks whether the capacity forecast is due.
const forecastCheckInterval = 30 * time.Second

// shutdownGrace is the time allowed for shutdown after the last HTTP request. It exceeds the combined time needed to
// stop the recorder (8 s), flush the audit log (4 s) and release the lease (1 s).
const shutdownGrace = 15 * time.Second

// components holds the objects that exist as long as the process.
type components struct {
	ctrlConn      *nats.Conn // connection to account CTRL
	roomsConn     *nats.Conn // connection to account BUS
	recorder      *recorder.Recorder
	gateway       *gateway.Gateway
	queues        *queues.Service
	presence      *presence.Tracker
	issuerKeys    *issuerkeys.Fetcher
	connEvents    *connevents.Tracker
	violations    *violations.Watcher
	backups       *backupwatch.Monitor
	stateKeeper   *statekeeper.Keeper
	streamAudit   *streamaudit.Recorder
	view          *lease.View
	store         *change.Store
	blobs         *files.Store
	audit         *audit.Writer
	health        *health.Checker
	node          *node.Node
	assignments   *assignments.Watcher
	appStats      *appwatch.Watcher
	certs         *apicert.Certificates
	registry      *prometheus.Registry
	server        *api.Server
	apiListener   net.Listener
	adminListener net.Listener
	fatalErrs     chan error // errors that end the process
}

// serve starts the HTTP servers and all background tasks, runs until ctx is canceled or a fatal error occurs, and
// returns the exit code.
//
// It shuts down in this order. First the health checks return 503, so that load balancers choose other nodes. Then it
// finishes the requests in flight, stores the messages that the recorder has received, and flushes the audit log. It
// releases the lease last, when no more access decisions are being made.
func serve(ctx context.Context, cfg config, log *slog.Logger, svc components) int {
	// These contexts outlive ctx, so that each stage can be stopped in turn.
	workCtx, stopWork := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWork()
	auditCtx, stopAudit := context.WithCancel(context.WithoutCancel(ctx))
	defer stopAudit()
	leaseCtx, stopLease := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLease()

	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)

	adminServer := &http.Server{Handler: adminHandler(svc.registry), ReadHeaderTimeout: 5 * time.Second}
	go func() { svc.fatalErrs <- svc.server.Serve(svc.apiListener) }()
	go func() { svc.fatalErrs <- adminServer.Serve(svc.adminListener) }()
	sdNotify(daemon.SdNotifyReady)

	var background, auditWG, leaseWG sync.WaitGroup
	background.Go(func() { svc.certs.Watch(workCtx, certReloadInterval, hup) })
	startTasks(workCtx, &background, cfg, log, svc)
	leaseWG.Go(func() {
		bootstrap(leaseCtx, log, svc)
		svc.view.Run(leaseCtx)
	})
	auditWG.Go(func() { svc.audit.Run(auditCtx) })
	log.Info("serving", "node", cfg.node, "api", svc.apiListener.Addr(), "admin", svc.adminListener.Addr(), "version", version)

	exitCode := waitAndDrain(ctx, cfg, log, svc)

	// Allow enough time for an access change that is still waiting for the other services to confirm it.
	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cfg.lease+api.ProofMargin)
	defer cancel()
	if err := errors.Join(svc.server.Shutdown(shutdownCtx), adminServer.Shutdown(shutdownCtx)); err != nil {
		log.Warn("requests were cut off", "err", err)
	}

	stopWork() // not earlier, because webhook requests need the recorder
	background.Wait()
	stopAudit()
	auditWG.Wait()
	stopLease()
	leaseWG.Wait()
	log.Info("stopped")
	return exitCode
}

// startTasks starts the service's background tasks in the given group. They run until ctx is canceled.
func startTasks(ctx context.Context, background *sync.WaitGroup, cfg config, log *slog.Logger, svc components) {
	background.Go(func() { svc.health.Run(ctx) })
	background.Go(func() { svc.node.Run(ctx) })
	background.Go(func() { svc.assignments.Run(ctx) })
	background.Go(func() {
		partition.Watch(ctx, partition.Config{
			Node: cfg.node, Conn: svc.ctrlConn, Monitor: cfg.monitor, Lease: svc.view.Lease, PeersAreServing: svc.node.PeersAreServing,
			Log: log, Now: time.Now,
		})
	})
	background.Go(func() {
		leafguard.WatchReloads(ctx, leafguard.Config{Node: cfg.node, Conn: svc.ctrlConn, Monitor: cfg.monitor, Log: log})
	})
	background.Go(func() { runWatchdog(ctx, svc.health) })
	background.Go(func() { saveCheckpoints(ctx, cfg.stateDir, log, svc.view.PersistedState) })
	background.Go(func() { svc.stateKeeper.Run(ctx, svc.ctrlConn) })
	background.Go(func() { runReconciler(ctx, log, svc) })
	background.Go(func() { expireMemberships(ctx, log, svc) })
	background.Go(func() { expireGrants(ctx, log, svc) })
	background.Go(func() { maintainHosts(ctx, log, svc) })
	background.Go(func() { publishNotices(ctx, svc) })
	background.Go(func() {
		_ = svc.view.WaitLease(ctx) // otherwise the first run is skipped, and the next one comes late
		runEvery(ctx, forecastCheckInterval, func() { svc.server.UpdateForecast(ctx) })
	})
	background.Go(func() { reclaimArchivedRooms(ctx, log, svc) })
	background.Go(func() { svc.presence.Run(ctx) })
	background.Go(func() { svc.issuerKeys.Run(ctx) })
	background.Go(func() { svc.connEvents.Run(ctx) })
	background.Go(func() { svc.connEvents.ForgetRemovedAccounts(ctx) })
	background.Go(func() { svc.violations.Run(ctx) })
	background.Go(func() { svc.streamAudit.Run(ctx) })
	background.Go(func() { svc.recorder.Run(ctx) })
	background.Go(func() { svc.gateway.Run(ctx) })
	background.Go(func() {
		if nc, err := svc.gateway.WaitConn(ctx); err == nil {
			svc.queues.Run(ctx, nc)
		}
	})
	background.Go(func() { maintainBlobStore(ctx, log, svc) })
	background.Go(func() { pruneRoomKeys(ctx, log, svc) })
	background.Go(func() { watchBackups(ctx, svc) })
	background.Go(func() { measureAppAccounts(ctx, svc) })
	background.Go(func() { svc.appStats.Run(ctx) })
	background.Go(func() { auditShares(ctx, log, svc) })
}

// waitAndDrain waits until ctx is canceled or a fatal error occurs, makes the health checks fail, and returns the exit
// code. Unless there is a fatal error, the service first keeps serving for the drain delay, so that load balancers have
// time to notice.
func waitAndDrain(ctx context.Context, cfg config, log *slog.Logger, svc components) (exitCode int) {
	select {
	case <-ctx.Done():
	case err := <-svc.fatalErrs:
		log.Error("cannot go on", "err", err)
		exitCode = exitUnavailable
	}

	log.Info("draining", "delay", cfg.drainDelay)
	sdNotify(stoppingNotification(cfg))
	svc.health.Drain()
	svc.server.Drain()
	if exitCode != 0 {
		return exitCode
	}

	select {
	case <-time.After(cfg.drainDelay):
	case err := <-svc.fatalErrs:
		log.Error("cannot go on", "err", err)
	}
	return 0
}

// stoppingNotification returns the sd_notify message that the service is stopping. It asks systemd
// to wait as long as that may take, even if the drain delay exceeds TimeoutStopSec=.
func stoppingNotification(c config) string {
	timeout := c.drainDelay + c.lease + api.ProofMargin + shutdownGrace
	return fmt.Sprintf("%s\nEXTEND_TIMEOUT_USEC=%d", daemon.SdNotifyStopping, timeout.Microseconds())
}

// bootstrap creates or verifies the cluster's KV buckets. It retries until it succeeds, because the other nodes may
// start later. Meanwhile /healthz shows what it is waiting for.
func bootstrap(ctx context.Context, log *slog.Logger, svc components) {
	svc.health.SetStartupStep("waiting for the cluster")
	for ctx.Err() == nil {
		err := stream.Bootstrap(ctx, svc.ctrlConn, bootstrapTimeout, func(obstacle string) {
			log.Info("not ready", "why", obstacle)
			svc.health.SetStartupStep(obstacle)
		})
		if err == nil {
			log.Info("buckets verified")
			svc.health.SetStartupStep("")
			return
		}

		if ctx.Err() != nil {
			return
		}
		log.Error("buckets are not ready; trying again", "err", err)
		svc.health.SetStartupStep(health.ErrorWithHint(err))
		if bus.CodeOf(err) == bus.Conflict { // only an operator can convert old data or correct a stream, so retry slowly
			_ = tick.Pause(ctx, 5*time.Second)
		}
	}
}
