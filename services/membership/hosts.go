package main

import (
	"context"
	"log/slog"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
)

const (
	hostCheckInterval = 5 * time.Second
	// maxAbsenceCheckInterval is the longest time between two searches for the absent hosts of an invite. An invite with a short
	// limit is searched ten times within it.
	maxAbsenceCheckInterval = time.Minute
	// stalledWithdrawalAge is the time after which a node continues to revoke the users of an invite. The request that began it
	// has ended by then.
	stalledWithdrawalAge = 20 * time.Second
	hostTaskTimeout      = time.Minute
)

// maintainHosts finishes interrupted withdrawals of reusable invites and expires absent hosts, until ctx ends. Only the primary
// node does the work, but it is harmless if two nodes do so at once.
func maintainHosts(ctx context.Context, log *slog.Logger, p components) {
	live := admin.New(admin.Config{Conn: p.ctrlConn, View: p.view, Store: p.store, Audit: p.audit, Now: time.Now})
	nextSearch := map[string]time.Time{} // by invite
	isAbsent := func(ctx context.Context, user bus.UserKey, limit time.Duration) (bool, error) {
		absent, err := p.presence.IsAbsent(ctx, user, limit)
		return absent && p.node.IsClockConfirmed(), err
	}
	runEvery(ctx, hostCheckInterval, func() {
		if !isPrimary(p.view) {
			return
		}
		state := p.view.State()
		for i := range access.ReusableInvites(state) {
			opCtx, cancel := context.WithTimeout(ctx, hostTaskTimeout)
			var err error
			switch limit := time.Duration(i.Reuse.ExpireAbsent) * time.Second; {
			case i.RevokingSince != nil && state.Now.Sub(*i.RevokingSince) > stalledWithdrawalAge:
				_, err = live.RevokeInviteUsers(opCtx, i.ID)
			case limit != 0 && !state.Now.Before(nextSearch[i.ID]):
				nextSearch[i.ID] = state.Now.Add(min(limit/10, maxAbsenceCheckInterval))
				err = expireAbsentHosts(opCtx, p.store.ExpiringHosts(i.ID), isAbsent, live.ExpireAbsentHost)
			}
			cancel()
			if err != nil && ctx.Err() == nil {
				log.Warn("the hosts of an invite cannot be maintained now", "invite", i.ID, "err", err)
			}
		}
	})
}

// expireAbsentHosts expires each absent host right after its own check, so that it has next to no time to reconnect in between,
// and an error or timeout loses no earlier work. Several hosts are handled at once, because each expiry waits for a confirmation.
func expireAbsentHosts(
	ctx context.Context, hosts []change.ExpiringHost, isAbsent change.AbsenceCheck,
	expire func(context.Context, access.UserRevision) (bus.Change, error),
) error {
	return admin.RunConcurrently(len(hosts), admin.MaxConcurrentUserChanges, strconv.Itoa, func(n int) (bus.Change, error) {
		if absent, err := isAbsent(ctx, hosts[n].Key, hosts[n].Limit); err != nil || !absent {
			return bus.Change{}, err
		}
		done, err := expire(ctx, hosts[n].UserRevision)
		if bus.CodeOf(err) == bus.Conflict { // the host was changed meanwhile, which starts its absence anew
			return done, nil
		}
		return done, err
	}, func(int, bus.Change) error { return nil })
}
