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
	"unibus.internal/bus/audit"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/api"
	"unibus.internal/services/membership/internal/appwatch"
	"unibus.internal/services/membership/internal/backupwatch"
	"unibus.internal/services/membership/internal/connevents"
	"unibus.internal/services/membership/internal/gateway"
	"unibus.internal/services/membership/internal/issuerkeys"
	"unibus.internal/services/membership/internal/leafguard"
	"unibus.internal/services/membership/internal/partition"
	"unibus.internal/services/membership/internal/presence"
	"unibus.internal/services/membership/internal/queues"
	"unibus.internal/services/membership/internal/streamaudit"
	"unibus.internal/services/membership/node"
	"unibus.internal/services/membership/recorder"
)

// certReloadInterval is the interval at which changed certificate files are noticed. It
// is short, because an operator who renews certificates checks each node before the
// next one.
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
	ctrlConn      *nats.Conn
	roomsConn     *nats.Conn // connection to account BUS
	recorder      *recorder.Recorder
	gateway       *gateway.Gateway
	queues        *queues.Service
	presence      *presence.Tracker
	issuerKeys    *issuerkeys.Fetcher
	connEvents    *connevents.Tracker
	backups       *backupwatch.Monitor
	streamAudit   *streamaudit.Recorder
	view          *lease.View
	store         *change.Store
	blobs         *files.Store
	audit         *audit.Writer
	health        *api.Health
	node          *node.Node
	figures       *appwatch.Watcher
	certs         *api.Certificates
	registry      *prometheus.Registry
	server        *api.Server
	apiListener   net.Listener
	adminListener net.Listener
	fatalErrs     chan error // errors that end the process
}

// serve runs the node until ctx ends, and returns the exit code. It shuts down in this order. First the health checks
// return 503, so that load balancers choose other nodes. Then it finishes the requests in flight, stores the messages
// that the recorder has received, and flushes the audit log. It releases the lease last, when no more access decisions
// are being made.
func serve(ctx context.Context, c config, log *slog.Logger, p components) int {
	workCtx, stopWork := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWork()
	auditCtx, stopAudit := context.WithCancel(context.WithoutCancel(ctx))
	defer stopAudit()
	leaseCtx, stopLease := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLease()

	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)

	admin := &http.Server{Handler: adminHandler(p.registry), ReadHeaderTimeout: 5 * time.Second}
	go func() { p.fatalErrs <- p.server.Serve(p.apiListener) }()
	go func() { p.fatalErrs <- admin.Serve(p.adminListener) }()
	sdNotify(daemon.SdNotifyReady)

	var background, auditWG, leaseWG sync.WaitGroup
	background.Go(func() { p.certs.Watch(workCtx, certReloadInterval, hup) })
	background.Go(func() { p.health.Run(workCtx) })
	background.Go(func() { p.node.Run(workCtx) })
	background.Go(func() {
		partition.Watch(workCtx, partition.Config{
			Node: c.node, Conn: p.ctrlConn, Monitor: c.monitor, Lease: p.view.Lease, PeersAreServing: p.node.PeersAreServing,
			Log: log, Now: time.Now,
		})
	})
	background.Go(func() {
		leafguard.WatchReloads(workCtx, leafguard.Config{Node: c.node, Conn: p.ctrlConn, Monitor: c.monitor, Log: log})
	})
	background.Go(func() { runWatchdog(workCtx, p.health) })
	leaseWG.Go(func() {
		bootstrap(leaseCtx, log, p)
		p.view.Run(leaseCtx)
	})
	background.Go(func() { saveCheckpoints(workCtx, c.stateDir, log, p.view.PersistedState) })
	background.Go(func() { runReconciler(workCtx, log, p) })
	background.Go(func() { expireMemberships(workCtx, log, p) })
	background.Go(func() { expireGrants(workCtx, log, p) })
	background.Go(func() { maintainHosts(workCtx, log, p) })
	background.Go(func() { publishNotices(workCtx, p) })
	background.Go(func() {
		_ = p.view.WaitLease(workCtx) // otherwise the first run is skipped, and the next one comes late
		runEvery(workCtx, forecastCheckInterval, func() { p.server.UpdateForecast(workCtx) })
	})
	background.Go(func() { reclaimArchivedRooms(workCtx, log, p) })
	background.Go(func() { p.presence.Run(workCtx) })
	background.Go(func() { p.issuerKeys.Run(workCtx) })
	background.Go(func() { p.connEvents.Run(workCtx) })
	background.Go(func() { p.streamAudit.Run(workCtx) })
	background.Go(func() { p.recorder.Run(workCtx) })
	background.Go(func() { p.gateway.Run(workCtx) })
	background.Go(func() {
		if nc, err := p.gateway.WaitConn(workCtx); err == nil {
			p.queues.Run(workCtx, nc)
		}
	})
	background.Go(func() { maintainBlobStore(workCtx, log, p) })
	background.Go(func() { pruneRoomKeys(workCtx, log, p) })
	background.Go(func() { watchBackups(workCtx, p) })
	background.Go(func() { measureAppAccounts(workCtx, p) })
	background.Go(func() { p.figures.Run(workCtx) })
	background.Go(func() { auditShares(workCtx, log, p) })
	auditWG.Go(func() { p.audit.Run(auditCtx) })
	log.Info("serving", "node", c.node, "api", p.apiListener.Addr(), "admin", p.adminListener.Addr(), "version", version)

	code := 0
	select {
	case <-ctx.Done():
	case err := <-p.fatalErrs:
		log.Error("cannot go on", "err", err)
		code = exitUnavailable
	}
	log.Info("draining", "delay", c.drainDelay)
	sdNotify(stoppingNotification(c))
	p.health.Drain()
	p.server.Drain()
	if code == 0 {
		select {
		case <-time.After(c.drainDelay):
		case err := <-p.fatalErrs:
			log.Error("cannot go on", "err", err)
		}
	}
	// a change may still wait for its confirmation
	opCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.lease+api.ProofMargin)
	defer cancel()
	if err := errors.Join(p.server.Shutdown(opCtx), admin.Shutdown(opCtx)); err != nil {
		log.Warn("requests were cut off", "err", err)
	}
	stopWork() // not earlier, because hooks need the recorder
	background.Wait()
	stopAudit()
	auditWG.Wait()
	stopLease()
	leaseWG.Wait()
	log.Info("stopped")
	return code
}

// stoppingNotification returns the sd_notify message that the service is stopping. It asks systemd
// to wait as long as that may take, even if the drain delay exceeds TimeoutStopSec=.
func stoppingNotification(c config) string {
	timeout := c.drainDelay + c.lease + api.ProofMargin + shutdownGrace
	return fmt.Sprintf("%s\nEXTEND_TIMEOUT_USEC=%d", daemon.SdNotifyStopping, timeout.Microseconds())
}

// bootstrap creates or verifies the cluster's KV buckets. It retries until it succeeds, because the other nodes may
// start later. Meanwhile /healthz shows what it is waiting for.
func bootstrap(ctx context.Context, log *slog.Logger, p components) {
	p.health.SetStartupStep("waiting for the cluster")
	for ctx.Err() == nil {
		err := stream.Bootstrap(ctx, p.ctrlConn, bootstrapTimeout, func(obstacle string) {
			log.Info("not ready", "why", obstacle)
			p.health.SetStartupStep(obstacle)
		})
		if err == nil {
			log.Info("buckets verified")
			p.health.SetStartupStep("")
			return
		}
		if ctx.Err() != nil {
			return
		}
		log.Error("buckets are not ready; trying again", "err", err)
		p.health.SetStartupStep(api.ErrorWithHint(err))
		if bus.CodeOf(err) == bus.Conflict { // only an operator can correct a stream with a wrong definition
			_ = stream.Pause(ctx, 5*time.Second)
		}
	}
}
