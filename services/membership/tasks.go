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
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/api"
	"unibus.internal/services/membership/recorder"
)

// taskTimeout limits one step of a background task.
const taskTimeout = 30 * time.Second

// nodeRank returns this node's zero-based position, by name, among the membership services that hold a lease. Tasks
// that only one node should run are run by the node with rank 0.
func nodeRank(view *lease.View) (rank int) {
	for _, h := range view.Holders() {
		if h.Service == "membership" && h.Instance < view.Instance() {
			rank++
		}
	}
	return rank
}

// isPrimary reports whether this node runs the tasks that only one node should run.
func isPrimary(view *lease.View) bool {
	_, held := view.Lease()
	return held && nodeRank(view) == 0
}

// mayPurge reports whether this node may permanently remove what is old by its clock.
func (c components) mayPurge() bool { return isPrimary(c.view) && c.node.IsClockConfirmed() }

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

// runReconciler finishes interrupted rotations of user keys at random intervals, until ctx ends. Only the primary node
// does the work, but it is harmless if two nodes do so at once.
func runReconciler(ctx context.Context, log *slog.Logger, p components) {
	for stream.Pause(ctx, reconcileInterval+rand.N(reconcileInterval)) == nil {
		if !p.mayPurge() {
			continue
		}
		opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
		if err := p.store.Reconcile(opCtx); err != nil {
			log.Warn("cannot finish interrupted changes", "err", err)
		}
		cancel()
	}
}

// expiryStagger is how long a node waits, per node ranked before it, before it records an expired membership itself.
// The delay lets the primary node normally do the work alone.
const expiryStagger = 2 * time.Second

// expireMemberships writes the expiry of each temporary membership to the control-plane state, and confirms that all
// services have enforced it. This is bookkeeping: the user's access has already ended at the expiry time. The primary
// node does it first, and the others step in only if it has not.
func expireMemberships(ctx context.Context, log *slog.Logger, p components) {
	live := admin.New(admin.Config{Conn: p.ctrlConn, View: p.view, Store: p.store, Audit: p.audit, Now: time.Now})
	expirer := membershipExpirer{log, live.ExpireMembership, map[access.ExpiredMembership]time.Time{}}
	runEvery(ctx, time.Second, func() {
		expired := p.view.State().ExpiredMemberships()
		if _, held := p.view.Lease(); !held || len(expired)+len(expirer.unconfirmed) == 0 || !p.node.IsClockConfirmed() {
			return
		}
		delay := time.Duration(nodeRank(p.view)) * expiryStagger
		now := time.Now()
		expirer.expireAndConfirm(ctx, slices.DeleteFunc(expired, func(e access.ExpiredMembership) bool { return now.Sub(e.At) < delay }), now)
	})
}

// membershipExpirer records expired temporary memberships, and retries until all services have confirmed each one. It
// tracks the unconfirmed ones itself, because the View stops listing a membership once its expiry has been recorded.
type membershipExpirer struct {
	log         *slog.Logger
	expire      func(context.Context, access.ExpiredMembership) (bus.Change, error)
	unconfirmed map[access.ExpiredMembership]time.Time // time of the next attempt for each unconfirmed membership
}

// expireAndConfirm records the memberships that have just expired, and retries the unconfirmed ones that
// are due. The backoff doubles, because a server may be down for days.
func (m *membershipExpirer) expireAndConfirm(ctx context.Context, expired []access.ExpiredMembership, now time.Time) {
	for e, next := range m.unconfirmed {
		if !now.Before(next) && !slices.Contains(expired, e) {
			expired = append(expired, e)
		}
	}
	for _, e := range expired {
		opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
		change, err := m.expire(opCtx, e)
		cancel()
		if err == nil && change.Verified {
			delete(m.unconfirmed, e)
			continue
		}
		m.unconfirmed[e] = now.Add(now.Sub(e.At))
		m.log.Warn("a temporary membership has expired, and that is not confirmed yet", "room", e.Room, "key", e.User, "unproven",
			change.Unproven, "waiting", change.Waiting, "err", err)
	}
}

// grantExpiryInterval is the time between two searches for expired grants.
const grantExpiryInterval = 5 * time.Second

// expireGrants is like expireMemberships, for the grants of application accounts. Only the primary node does it.
func expireGrants(ctx context.Context, log *slog.Logger, p components) {
	live := admin.New(admin.Config{Conn: p.ctrlConn, View: p.view, Store: p.store, Audit: p.audit, Now: time.Now})
	runEvery(ctx, grantExpiryInterval, func() {
		if _, held := p.view.Lease(); !held || !isPrimary(p.view) {
			return
		}
		for user, accounts := range p.store.ExpiredGrants() {
			if !p.node.IsClockConfirmed() {
				return
			}
			opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
			change, err := live.ExpireGrants(opCtx, user, accounts)
			cancel()
			if err != nil || !change.Verified {
				log.Warn("a grant has expired, and that is not confirmed", "key", user, "unproven", change.Unproven, "err", err)
			}
		}
	})
}

// publishNotices publishes alerts about silent hooks, hook expiry warnings and announcements on the primary node.
// Every node updates the forwarder metrics.
func publishNotices(ctx context.Context, p components) {
	announcer := recorder.Announcer{Recorder: p.recorder}
	silence := recorder.SilenceWatcher{Recorder: p.recorder}
	runEvery(ctx, hookWarningInterval, func() {
		p.server.UpdateForwarderMetrics(ctx)
		if isPrimary(p.view) {
			silence.Check(ctx)
			p.server.WarnExpiringHooks(ctx)
			announcer.Announce(ctx)
		}
	})
}

// maintainBlobStore creates the store for room files, and updates its settings when the cluster's storage level rises.
// It also periodically removes the remains of interrupted uploads and deletions. The node serves even without the
// store; file requests fail with bus.Unavailable until it exists.
func maintainBlobStore(ctx context.Context, log *slog.Logger, p components) {
	var (
		storeLevel stream.Level // 0: the store is not there yet
		due        time.Time    // time of the next cleanup
		lastErr    string
	)
	runEvery(ctx, 2*time.Second, func() {
		now := time.Now()
		level := p.view.Level()
		var err error
		opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
		switch {
		case storeLevel < level:
			if err = p.blobs.Bootstrap(opCtx); err == nil {
				log.Info("the store of files is ready", "level", level)
				storeLevel = level
				due = now.Add(reconcileInterval + rand.N(reconcileInterval))
			}
		case !now.Before(due):
			due = now.Add(reconcileInterval + rand.N(reconcileInterval))
			if !p.mayPurge() {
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
			log.Warn("cannot maintain the store of files", "err", err)
		}
	})
}

// runWatchdog pings the systemd watchdog every two seconds until ctx ends, whether or not the node has a quorum. It
// also sets the status text shown by `systemctl status`.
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
