package main

import (
	"context"
	"log/slog"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
)

const (
	hostCheckInterval = 5 * time.Second
	// maxAbsenceCheckInterval is the longest time between two searches for the absent hosts of an invite. If the
	// invite's absence limit is short, the search runs ten times within that limit.
	maxAbsenceCheckInterval = time.Minute
	// stalledWithdrawalAge is how long after an invite's withdrawal began a node takes over revoking its users. The
	// request that began the withdrawal has ended by then.
	stalledWithdrawalAge = 20 * time.Second
	hostTaskTimeout      = time.Minute
)

// maintainHosts looks after the hosts that joined with reusable invites, until ctx is canceled. It finishes interrupted
// withdrawals, which revoke all of an invite's hosts, and expires the hosts that have been offline for longer than
// their invite allows. Only the primary node does the work, but it is harmless if two nodes do so at once.
func maintainHosts(ctx context.Context, log *slog.Logger, svc components) {
	live := svc.newAdmin()
	nextSearch := map[string]time.Time{} // by invite ID: when to look for absent hosts again
	isAbsent := func(ctx context.Context, user bus.UserKey, limit time.Duration) (bool, error) {
		absent, err := svc.presence.IsAbsent(ctx, user, limit)
		return absent && svc.node.IsClockConfirmed(), err // expiry is permanent, so another node must agree on the time
	}

	runEvery(ctx, hostCheckInterval, func() {
		if !isPrimary(svc.view) {
			return
		}

		state := svc.view.State()
		for invite := range access.ReusableInvites(state) {
			opCtx, cancel := context.WithTimeout(ctx, hostTaskTimeout)
			var err error
			switch maxAbsence := time.Duration(invite.Reuse.ExpireAbsent) * time.Second; {
			case invite.RevokingSince != nil && state.Now.Sub(*invite.RevokingSince) > stalledWithdrawalAge: // a withdrawal was interrupted
				_, err = live.RevokeInviteUsers(opCtx, invite.ID)
			case maxAbsence != 0 && !state.Now.Before(nextSearch[invite.ID]):
				nextSearch[invite.ID] = state.Now.Add(min(maxAbsence/10, maxAbsenceCheckInterval))
				err = expireAbsentHosts(opCtx, svc.store.ExpiringHosts(invite.ID), isAbsent, live.ExpireAbsentHost)
			}
			cancel()

			if err != nil && ctx.Err() == nil {
				log.Warn("the hosts of an invite cannot be maintained now", "invite", invite.ID, "err", err)
			}
		}
	})
}

// expireAbsentHosts expires those of hosts that have been offline for longer than their limit. Each is expired right
// after its own check, so that it has almost no time to reconnect in between, and an error or timeout loses no earlier
// work. Several hosts are handled at once, because each expiry waits for the cluster's confirmation.
func expireAbsentHosts(
	ctx context.Context, hosts []change.ExpiringHost, isAbsent change.AbsenceCheck,
	expire func(context.Context, access.UserRevision) (bus.Change, error),
) error {
	// strconv.Itoa gives each host its own group, so none waits for another. There are no results to report.
	return admin.RunConcurrently(len(hosts), admin.MaxConcurrentUserChanges, strconv.Itoa, func(i int) (bus.Change, error) {
		if absent, err := isAbsent(ctx, hosts[i].Key, hosts[i].Limit); err != nil || !absent {
			return bus.Change{}, err
		}

		result, err := expire(ctx, hosts[i].UserRevision)
		if bus.CodeOf(err) == bus.Conflict { // the host's record has changed meanwhile, which restarts its absence
			return result, nil
		}
		return result, err
	}, func(int, bus.Change) error { return nil })
}
