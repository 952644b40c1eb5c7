package main

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/api"
	"unibus.internal/services/membership/recorder"
)

// nodeRank returns the number of membership services with a lease whose name sorts before this one. Tasks
// that need only one node run at rank 0.
func nodeRank(view *lease.View) (turn int) {
	for _, h := range view.Holders() {
		if h.Service == "membership" && h.Instance < view.Instance() {
			turn++
		}
	}
	return turn
}

// isPrimary reports whether this node runs the tasks that only one node should run.
func isPrimary(view *lease.View) bool {
	_, held := view.Lease()
	return held && nodeRank(view) == 0
}

// runEvery calls do now, and then at each interval until ctx ends.
func runEvery(ctx context.Context, interval time.Duration, do func()) {
	for {
		do()
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(time.Now(), interval):
		}
	}
}

// runReconciler finishes interrupted rotations at random intervals, on the first node with
// a lease. If two nodes do it at the same time, that does no harm.
func runReconciler(ctx context.Context, log *slog.Logger, view *lease.View, store *change.Store) {
	for stream.Pause(ctx, reconcileInterval+rand.N(reconcileInterval)) == nil {
		if !isPrimary(view) {
			continue
		}
		opCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
		if err := store.Reconcile(opCtx); err != nil {
			log.Warn("reconciler", "err", err)
		}
		cancel()
	}
}

// expiryStagger is how long a node waits for each lower-ranked node to record an expired membership.
const expiryStagger = 2 * time.Second

// expireMemberships records the expiry of each temporary membership, and confirms that the user has no
// more access. The access itself has already ended. The primary node does this, and the others only if it
// has not.
func expireMemberships(ctx context.Context, log *slog.Logger, p components) {
	live := admin.New(admin.Config{Conn: p.ctrlConn, View: p.view, Store: p.store, Audit: p.audit, Now: time.Now})
	ends := membershipExpirer{log, live.ExpireMembership, map[access.ExpiredMembership]time.Time{}}
	runEvery(ctx, time.Second, func() {
		ended := p.view.State().ExpiredMemberships()
		if _, held := p.view.Lease(); !held || len(ended)+len(ends.unconfirmed) == 0 {
			return
		}
		turn := time.Duration(nodeRank(p.view)) * expiryStagger
		now := time.Now()
		ends.expireAndConfirm(ctx, slices.DeleteFunc(ended, func(e access.ExpiredMembership) bool { return now.Sub(e.At) < turn }), now)
	})
}

// membershipExpirer records expired temporary memberships, and retries those that are not confirmed yet.
// It must track them itself, because the View returns each one only until its expiry is recorded.
type membershipExpirer struct {
	log         *slog.Logger
	expire      func(context.Context, access.ExpiredMembership) (bus.Change, error)
	unconfirmed map[access.ExpiredMembership]time.Time // time of the next attempt for each unconfirmed membership
}

// expireAndConfirm records the memberships that have just expired, and retries the unconfirmed ones that
// are due. The backoff doubles, because a server may be down for days.
func (s *membershipExpirer) expireAndConfirm(ctx context.Context, ended []access.ExpiredMembership, now time.Time) {
	for e, next := range s.unconfirmed {
		if !now.Before(next) && !slices.Contains(ended, e) {
			ended = append(ended, e)
		}
	}
	for _, e := range ended {
		opCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
		change, err := s.expire(opCtx, e)
		cancel()
		if err == nil && change.Verified {
			delete(s.unconfirmed, e)
			continue
		}
		s.unconfirmed[e] = now.Add(now.Sub(e.At))
		s.log.Warn("a shift has ended, and that is not proven yet", "room", e.Room, "key", e.User, "unproven",
			change.Unproven, "waiting", change.Waiting, "err", err)
	}
}

// publishNotices publishes alerts about silent hooks, hook expiry warnings and announcements on the primary node.
// Every node updates the forwarder metrics.
func publishNotices(ctx context.Context, p components) {
	announcer, silence := recorder.Announcer{Recorder: p.recorder}, recorder.SilenceWatcher{Recorder: p.recorder}
	runEvery(ctx, hookWarningInterval, func() {
		p.server.UpdateForwarderMetrics(ctx)
		if isPrimary(p.view) {
			silence.Check(ctx)
			p.server.WarnExpiringHooks(ctx)
			announcer.Announce(ctx)
		}
	})
}

// maintainBlobStore creates the store of files, gives it the settings of the cluster's level, and
// removes the remains of interrupted uploads and deletions. The node serves without the
// store; until it is there, requests for files get Unavailable.
func maintainBlobStore(ctx context.Context, log *slog.Logger, p components) {
	var (
		storeLevel stream.Level // 0: the store is not there yet
		due        time.Time    // time of the next cleanup
		lastErr    string
	)
	runEvery(ctx, 2*time.Second, func() {
		now, level := time.Now(), p.view.Level()
		var err error
		opCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
		switch {
		case storeLevel < level:
			if err = p.blobs.Bootstrap(opCtx); err == nil {
				log.Info("the store of files is ready", "level", level)
				storeLevel, due = level, now.Add(reconcileInterval+rand.N(reconcileInterval))
			}
		case !now.Before(due):
			due = now.Add(reconcileInterval + rand.N(reconcileInterval))
			if !isPrimary(p.view) {
				break
			}
			var removed int
			if removed, err = p.blobs.Reconcile(opCtx); removed > 0 {
				log.Info("removed what interrupted uploads and deletions left", "files", removed)
			}
		}
		cancel()
		switch {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr && ctx.Err() == nil:
			lastErr = err.Error()
			log.Warn("files", "err", err)
		}
	})
}

// runWatchdog pings the watchdog while this loop runs, with or without a quorum. It also sets the status
// text of `systemctl status`.
func runWatchdog(ctx context.Context, health *api.Health) {
	lastStatus := ""
	runEvery(ctx, 2*time.Second, func() {
		status := "serving"
		if ok, why := health.Ready(); !ok {
			status = "not ready: " + why
		}
		if status != lastStatus {
			lastStatus = status
			sdNotify("STATUS=" + status)
		}
		sdNotify(daemon.SdNotifyWatchdog)
	})
}
