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
				err = expireAbsentHosts(opCtx, live, i.ID, p.presence.IsAbsent)
			}
			cancel()
			if err != nil && ctx.Err() == nil {
				log.Warn("the hosts of an invite cannot be maintained now", "invite", i.ID, "err", err)
			}
		}
	})
}

func expireAbsentHosts(ctx context.Context, live *admin.Live, invite string, isAbsent change.AbsenceCheck) error {
	hosts, err := live.Store.AbsentHosts(ctx, invite, isAbsent)
	if err != nil {
		return err
	}
	return admin.RunConcurrently(len(hosts), admin.MaxConcurrentUserChanges, strconv.Itoa, func(n int) (bus.Change, error) {
		return live.ExpireAbsentHost(ctx, hosts[n])
	}, func(int, bus.Change) error { return nil })
}
