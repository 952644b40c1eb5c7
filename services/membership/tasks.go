package main

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/node/health"
	"unibus.internal/services/membership/internal/rooms/recorder"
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

// isPrimary reports whether this is the primary node, which runs the tasks that only one node should run. That is the
// first by name among the nodes that are in contact with a quorum.
func isPrimary(view *lease.View) bool {
	_, held := view.Lease()
	return held && nodeRank(view) == 0
}

// mayPurge reports whether this node may permanently remove data because of its age. It must be the primary node, and
// another node must agree with its clock.
func (c components) mayPurge() bool { return isPrimary(c.view) && c.node.IsClockConfirmed() }

// newAdmin returns the operations with which a background task changes the access records.
func (c components) newAdmin() *admin.Live {
	return admin.New(admin.Config{Conn: c.ctrlConn, View: c.view, Store: c.store, Audit: c.audit, Now: time.Now})
}

// runEvery calls do now, and then at each interval until ctx is canceled.
func runEvery(ctx context.Context, interval time.Duration, do func()) {
	for {
		do()
		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(time.Now(), interval):
		}
	}
}

// forwarderRefreshAge is the age at which the record of a stopped forwarder is rewritten. It is far below the month
// after which the record would expire, so that the position also survives a long shutdown of the cluster.
const forwarderRefreshAge = 24 * time.Hour

// forwarderRefreshInterval is how often the forwarders' records are read to find those that are due.
const forwarderRefreshInterval = 6 * time.Hour

// runReconciler finishes interrupted rotations of user keys, and keeps the positions of stopped forwarders from expiring.
// It runs at random intervals, until ctx is canceled. Only the primary node does the work, but it is harmless if two
// nodes do so at once.
func runReconciler(ctx context.Context, log *slog.Logger, svc components) {
	var refreshedAt time.Time
	for tick.Pause(ctx, reconcileInterval+rand.N(reconcileInterval)) == nil {
		if !svc.mayPurge() { // true only on the primary node, and only if another node agrees with its clock
			continue
		}
		opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
		if err := svc.store.Reconcile(opCtx); err != nil {
			log.Warn("cannot finish interrupted changes", "err", err)
		}

		// Below level 13 nothing is refreshed, so the interval mustn't delay the first pass after an upgrade.
		if svc.view.Level() >= stream.Level13 && time.Since(refreshedAt) >= forwarderRefreshInterval {
			if err := change.RefreshForwarders(opCtx, svc.store, forwarderRefreshAge); err != nil {
				log.Warn("cannot refresh the positions of stopped forwarders", "err", err)
			} else {
				refreshedAt = time.Now()
			}
		}
		cancel()
	}
}

// expiryStagger is how long a node waits, per node ranked before it, before it records an expired membership itself.
// The delay lets the primary node normally do the work alone.
const expiryStagger = 2 * time.Second

// expireMemberships writes the expiry of each temporary room membership to the access records, and confirms that all
// services have enforced it. That is only bookkeeping, because the user's access has already ended at the expiry time.
// It runs until ctx is canceled.
func expireMemberships(ctx context.Context, log *slog.Logger, svc components) {
	live := svc.newAdmin()
	expirer := membershipExpirer{log, live.ExpireMembership, map[access.ExpiredMembership]time.Time{}}

	runEvery(ctx, time.Second, func() {
		expired := svc.view.State().ExpiredMemberships()

		// Expiry is permanent, so it needs current data (a lease) and another node that agrees with this node's clock.
		if _, hasLease := svc.view.Lease(); !hasLease || len(expired)+len(expirer.unconfirmed) == 0 || !svc.node.IsClockConfirmed() {
			return
		}

		// Handle only memberships that expired at least delay ago. The delay is 0 on the primary node and grows with a
		// node's rank, so the other nodes step in only if the primary hasn't done the work.
		delay := time.Duration(nodeRank(svc.view)) * expiryStagger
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

// expireAndConfirm records the expiry of the memberships in expired, and retries the earlier ones that are due. An
// expiry is retried until all services have confirmed it.
func (m *membershipExpirer) expireAndConfirm(ctx context.Context, expired []access.ExpiredMembership, now time.Time) {
	for e, nextAttempt := range m.unconfirmed {
		if !now.Before(nextAttempt) && !slices.Contains(expired, e) {
			expired = append(expired, e)
		}
	}

	for _, e := range expired {
		opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
		result, err := m.expire(opCtx, e)
		cancel()
		if err == nil && result.Verified {
			delete(m.unconfirmed, e)
			continue
		}

		// Retry after as much time as has passed since the expiry. The pause thus doubles with each attempt, because a
		// server may be down for days.
		m.unconfirmed[e] = now.Add(now.Sub(e.At))
		m.log.Warn("a temporary membership has expired, and that is not confirmed yet", "room", e.Room, "key", e.User, "unproven",
			result.Unproven, "waiting", result.Waiting, "err", err)
	}
}

// grantExpiryInterval is the time between two searches for expired grants.
const grantExpiryInterval = 5 * time.Second

// expireGrants writes the expiry of each temporary grant for an application account to the access records, and confirms
// that all services have enforced it. It runs until ctx is canceled. Only the primary node does the work.
func expireGrants(ctx context.Context, log *slog.Logger, svc components) {
	live := svc.newAdmin()
	runEvery(ctx, grantExpiryInterval, func() {
		if _, hasLease := svc.view.Lease(); !hasLease || !isPrimary(svc.view) {
			return
		}

		for user, accounts := range svc.store.ExpiredGrants() {
			if !svc.node.IsClockConfirmed() { // the expiry is permanent, so another node must agree on the time
				return
			}

			opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
			result, err := live.ExpireGrants(opCtx, user, accounts)
			cancel()
			if err != nil || !result.Verified {
				log.Warn("a grant has expired, and that is not confirmed", "key", user, "unproven", result.Unproven, "err", err)
			}
		}
	})
}

// publishNotices periodically publishes unibus's own messages to rooms, until ctx is canceled: alerts about webhooks
// that have stopped sending, warnings about webhooks that expire soon, and announcements. Only the primary node does
// that. Every node also updates its forwarder metrics.
func publishNotices(ctx context.Context, svc components) {
	announcer := recorder.Announcer{Recorder: svc.recorder}
	silence := recorder.SilenceWatcher{Recorder: svc.recorder}
	runEvery(ctx, hookWarningInterval, func() {
		svc.server.UpdateForwarderMetrics(ctx)
		if isPrimary(svc.view) {
			silence.Check(ctx)
			svc.server.WarnExpiringHooks(ctx)
			announcer.Announce(ctx)
		}
	})
}

// maintainBlobStore creates the store for room files, and updates its settings when the cluster's storage format level
// rises. It also periodically removes what interrupted uploads and deletions have left behind. It runs until ctx is
// canceled. The node serves even without the store; file requests fail with bus.Unavailable until it exists.
func maintainBlobStore(ctx context.Context, log *slog.Logger, svc components) {
	// Until the View has a lease, the cluster's storage format level is unknown, and the data may await `cluster convert`.
	if svc.view.WaitLease(ctx) != nil {
		return
	}

	maintainer := blobMaintainer{svc: svc, log: log}
	lastErr := ""
	runEvery(ctx, 2*time.Second, func() {
		switch err := maintainer.maintain(ctx); {
		case err == nil:
			lastErr = ""
		case err.Error() != lastErr && ctx.Err() == nil: // log each error only once
			lastErr = err.Error()
			log.Warn("cannot maintain the store of files", "err", err)
		}
	})
}

// blobMaintainer is the state of maintainBlobStore.
type blobMaintainer struct {
	svc components
	log *slog.Logger

	storeLevel  stream.Level // the level for which the store was set up; 0 until it exists
	nextCleanup time.Time
}

// maintain sets up the store of files for the cluster's storage format level, or else cleans it up if that is due.
func (m *blobMaintainer) maintain(ctx context.Context) error {
	now := time.Now()
	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()

	if level := m.svc.view.Level(); m.storeLevel < level {
		if err := m.svc.blobs.Bootstrap(ctx); err != nil {
			return err
		}
		m.log.Info("the store of files is ready", "level", level)
		m.storeLevel = level
		m.scheduleCleanup(now)
		return nil
	}

	if now.Before(m.nextCleanup) {
		return nil
	}
	m.scheduleCleanup(now)
	if !m.svc.mayPurge() { // only the primary node cleans up, and only if another node agrees with its clock
		return nil
	}

	removed, err := m.svc.blobs.Reconcile(ctx)
	if removed > 0 {
		m.log.Info("removed what interrupted uploads and deletions left", "files", removed)
	}
	return err
}

func (m *blobMaintainer) scheduleCleanup(now time.Time) {
	m.nextCleanup = now.Add(reconcileInterval + rand.N(reconcileInterval))
}

// runWatchdog pings the systemd watchdog every two seconds until ctx is canceled, whether or not the node has a quorum.
// It also sets the status text shown by `systemctl status`.
func runWatchdog(ctx context.Context, checker *health.Checker) {
	lastStatus := ""
	runEvery(ctx, 2*time.Second, func() {
		status := "serving"
		if ok, why := checker.Ready(); !ok {
			status = "not ready: " + why
		}
		if status != lastStatus {
			lastStatus = status
			sdNotify("STATUS=" + status)
		}
		sdNotify(daemon.SdNotifyWatchdog)
	})
}
