package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/api"
	"unibus.internal/services/membership/node"
	"unibus.internal/services/membership/recorder"
)

// certificatesEvery is the interval at which changed certificate files are noticed. It
// is short, because an operator who renews certificates checks each node before the
// next one.
const certificatesEvery = 5 * time.Second

// warnEvery is the interval at which a node looks for hooks that expire soon.
const warnEvery = 10 * time.Second

// foreseeEvery is the interval at which a node looks whether it is time to measure what will be
// full.
const foreseeEvery = 30 * time.Second

// lastWork is more than the recorder (8 s), the audit (4 s) and the release of the lease
// (1 s) may take after the last request.
const lastWork = 15 * time.Second

// parts holds the objects that exist as long as the process.
type parts struct {
	nc       *nats.Conn
	rooms    *nats.Conn // to account BUS
	recorder *recorder.Recorder
	view     *lease.View
	store    *change.Store
	blobs    *files.Store
	audit    *audit.Writer
	health   *api.Health
	self     *node.Node
	certs    *api.Certificates
	registry *prometheus.Registry
	server   *api.Server
	ln       net.Listener
	admin    net.Listener
	failed   chan error // what ends the process
}

// serve runs the node until ctx ends. Then it stops in this order. It answers 503, so
// that load balancers choose other nodes. It finishes the requests in flight. It
// stores the messages that the recorder has received. It writes the rest of the audit.
// At last it releases the lease, when no decision is made any more.
func serve(ctx context.Context, c config, log *slog.Logger, p parts) int {
	work, stopWork := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWork()
	record, stopRecord := context.WithCancel(context.WithoutCancel(ctx))
	defer stopRecord()
	lease, stopLease := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLease()

	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)

	admin := &http.Server{Handler: adminHandler(p.registry), ReadHeaderTimeout: 5 * time.Second}
	go func() { p.failed <- p.server.Serve(p.ln) }()
	go func() { p.failed <- admin.Serve(p.admin) }()
	notify(daemon.SdNotifyReady)

	var background, records, decides sync.WaitGroup
	background.Go(func() { p.certs.Watch(work, certificatesEvery, hup) })
	background.Go(func() { p.health.Run(work) })
	background.Go(func() { p.self.Run(work) })
	background.Go(func() { tellSystemd(work, p.health) })
	decides.Go(func() {
		bootstrap(lease, log, p)
		p.view.Run(lease)
	})
	background.Go(func() { remember(work, c.state, log, p.view.Memory) })
	background.Go(func() { reconcile(work, log, p.view, p.store) })
	background.Go(func() { endShifts(work, log, p) })
	background.Go(func() { warnOfHooks(work, p) })
	background.Go(func() {
		_ = p.view.WaitLease(work) // or the first look would find none, and the next one comes late
		every(work, foreseeEvery, func() { p.server.UpdateForecast(work) })
	})
	background.Go(func() { tidyArchived(work, log, p) })
	background.Go(func() { p.recorder.Run(work) })
	background.Go(func() { keepBlobs(work, log, p) })
	background.Go(func() { forgetKeys(work, log, p) })
	background.Go(func() { watchStateBackups(work, p) })
	records.Go(func() { p.audit.Run(record) })
	log.Info("serving", "node", c.node, "api", p.ln.Addr(), "admin", p.admin.Addr(), "version", version)

	code := 0
	select {
	case <-ctx.Done():
	case err := <-p.failed:
		log.Error("cannot go on", "err", err)
		code = exitUnavailable
	}
	log.Info("draining", "delay", c.drainDelay)
	notify(stopping(c))
	p.health.Drain()
	if code == 0 {
		select {
		case <-time.After(c.drainDelay):
		case err := <-p.failed:
			log.Error("cannot go on", "err", err)
		}
	}
	bound, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.lease+api.ProofMargin) // a change may still wait for its proof
	defer cancel()
	if err := errors.Join(p.server.Shutdown(bound), admin.Shutdown(bound)); err != nil {
		log.Warn("requests were cut off", "err", err)
	}
	stopWork() // not earlier, because hooks need the recorder
	background.Wait()
	stopRecord()
	records.Wait()
	stopLease()
	decides.Wait()
	log.Info("stopped")
	return code
}

// stopping returns the notification that the service stops. It asks systemd to wait as
// long as that may take, even if the operator's drain delay exceeds TimeoutStopSec=.
func stopping(c config) string {
	most := c.drainDelay + c.lease + api.ProofMargin + lastWork
	return fmt.Sprintf("%s\nEXTEND_TIMEOUT_USEC=%d", daemon.SdNotifyStopping, most.Microseconds())
}

// bootstrap creates or verifies the buckets. It repeats that until it succeeds,
// because the other nodes may start later. /healthz shows the current obstacle.
func bootstrap(ctx context.Context, log *slog.Logger, p parts) {
	p.health.SetStartupStep("waiting for the cluster")
	for ctx.Err() == nil {
		err := stream.Bootstrap(ctx, p.nc, bootstrapBudget, func(obstacle string) {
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

// turnOf returns the number of membership services with a lease whose name is before
// that of this one. A task for a single node is done by the one with turn 0.
func turnOf(view *lease.View) (turn int) {
	for _, h := range view.Holders() {
		if h.Service == "membership" && h.Instance < view.Instance() {
			turn++
		}
	}
	return turn
}

// first reports whether this node does the tasks for a single node.
func first(view *lease.View) bool {
	_, held := view.Lease()
	return held && turnOf(view) == 0
}

// every calls do now, and then at each interval until ctx ends.
func every(ctx context.Context, interval time.Duration, do func()) {
	for {
		do()
		select {
		case <-ctx.Done():
			return
		case <-bus.NextBeat(time.Now(), interval):
		}
	}
}

// reconcile finishes interrupted rotations at random intervals, on the first node with
// a lease. If two nodes do it at the same time, that does no harm.
func reconcile(ctx context.Context, log *slog.Logger, view *lease.View, store *change.Store) {
	for stream.Pause(ctx, reconcileEvery+rand.N(reconcileEvery)) == nil {
		if !first(view) {
			continue
		}
		bound, cancel := context.WithTimeout(ctx, 30*time.Second)
		if err := store.Reconcile(bound); err != nil {
			log.Warn("reconciler", "err", err)
		}
		cancel()
	}
}

// shiftTurn is the time for which a node leaves the record of an ended shift to each
// node before it.
const shiftTurn = 2 * time.Second

// endShifts records the end of each shift, with the proof that the user has no more
// access. The access itself has ended already. The first node with a lease does this,
// and the next ones only if it has not.
func endShifts(ctx context.Context, log *slog.Logger, p parts) {
	live := admin.New(admin.Config{Conn: p.nc, View: p.view, Store: p.store, Audit: p.audit, Now: time.Now})
	ends := shiftEnds{log, live.EndShift, map[access.EndedShift]time.Time{}}
	every(ctx, time.Second, func() {
		ended := p.view.State().EndedShifts()
		if _, held := p.view.Lease(); !held || len(ended)+len(ends.unproven) == 0 {
			return
		}
		turn := time.Duration(turnOf(p.view)) * shiftTurn
		now := time.Now()
		ends.prove(ctx, slices.DeleteFunc(ended, func(e access.EndedShift) bool { return now.Sub(e.At) < turn }), now)
	})
}

// shiftEnds records the ends of shifts, and repeats the proof of those that are not
// proven yet. It has to remember these, because the View returns each ended shift only
// until its end is recorded.
type shiftEnds struct {
	log      *slog.Logger
	end      func(context.Context, access.EndedShift) (bus.Change, error)
	unproven map[access.EndedShift]time.Time // with the time of the next attempt
}

// prove records the shifts that have just ended, and repeats the unproven ones that
// are due. The pauses double, because a server may be down for days.
func (s *shiftEnds) prove(ctx context.Context, ended []access.EndedShift, now time.Time) {
	for e, next := range s.unproven {
		if !now.Before(next) && !slices.Contains(ended, e) {
			ended = append(ended, e)
		}
	}
	for _, e := range ended {
		bound, cancel := context.WithTimeout(ctx, 30*time.Second)
		change, err := s.end(bound, e)
		cancel()
		if err == nil && change.Verified {
			delete(s.unproven, e)
			continue
		}
		s.unproven[e] = now.Add(now.Sub(e.At))
		s.log.Warn("a shift has ended, and that is not proven yet", "room", e.Room, "key", e.User, "unproven", change.Unproven, "waiting", change.Waiting, "err", err)
	}
}

// warnOfHooks warns rooms of the hooks that expire soon. The first node with a lease does
// this. Every node counts the forwards.
func warnOfHooks(ctx context.Context, p parts) {
	announcer := recorder.Announcer{Recorder: p.recorder}
	every(ctx, warnEvery, func() {
		p.server.UpdateForwarderMetrics(ctx)
		if first(p.view) {
			p.server.WarnExpiringHooks(ctx)
			announcer.Announce(ctx)
		}
	})
}

// keepBlobs creates the store of files, gives it the settings of the cluster's level, and
// removes the remains of interrupted uploads and deletions. The node serves without the
// store; until it is there, requests for files get Unavailable.
func keepBlobs(ctx context.Context, log *slog.Logger, p parts) {
	var (
		has  stream.Level // 0: the store is not there yet
		due  time.Time    // of the next search for remains
		said string
	)
	every(ctx, 2*time.Second, func() {
		now, level := time.Now(), p.view.Level()
		var err error
		bound, cancel := context.WithTimeout(ctx, 30*time.Second)
		switch {
		case has < level:
			if err = p.blobs.Bootstrap(bound); err == nil {
				log.Info("the store of files is ready", "level", level)
				has, due = level, now.Add(reconcileEvery+rand.N(reconcileEvery))
			}
		case !now.Before(due):
			due = now.Add(reconcileEvery + rand.N(reconcileEvery))
			if !first(p.view) {
				break
			}
			var removed int
			if removed, err = p.blobs.Reconcile(bound); removed > 0 {
				log.Info("removed what interrupted uploads and deletions left", "files", removed)
			}
		}
		cancel()
		switch {
		case err == nil:
			said = ""
		case err.Error() != said && ctx.Err() == nil:
			said = err.Error()
			log.Warn("files", "err", err)
		}
	})
}

// tellSystemd reports to the watchdog while this loop runs, with or without a quorum.
// It also sets the status text of `systemctl status`.
func tellSystemd(ctx context.Context, health *api.Health) {
	said := ""
	every(ctx, 2*time.Second, func() {
		status := "serving"
		if ok, why := health.Ready(); !ok {
			status = "not ready: " + why
		}
		if status != said {
			said = status
			notify("STATUS=" + status)
		}
		notify(daemon.SdNotifyWatchdog)
	})
}
