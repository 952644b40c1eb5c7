package opscmd

import (
	"cmp"
	"context"
	"errors"
	"runtime/debug"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file gives backups and restores their connections and their limit of time.

const (
	// stallTimeout is how long a backup or a restore may go without progress.
	stallTimeout = 15 * time.Minute
	// farDeadline stands for none. Without a deadline, logins and requests would fall back to the short timeouts of other commands.
	farDeadline = 365 * 24 * time.Hour
	// initialSyncTimeout limits how long a backup or restore waits to load the control-plane state. It is longer than a leader
	// election, because these commands run unattended.
	initialSyncTimeout = 15 * time.Second
	// transferPingInterval is long, because on a slow link the response to a ping waits behind the messages of several rooms.
	transferPingInterval = 10 * time.Second
	// roomsGCPercent is the garbage that may pile up while rooms are read. Each of a room's three replicas sends up to 32 MiB
	// ahead, which a client cannot lower, and Go's default would double that.
	roomsGCPercent = 25

	// The attempts of a backup outlast the elections after a node has frozen. One that fails later than failoverTimeout after the first has
	// another cause, and may have cost hours.
	maxBackupAttempts     = 4
	backupAttemptInterval = 3 * time.Second
	failoverTimeout       = 3 * time.Minute
)

type (
	dialFunc     = func(context.Context) (*nats.Conn, error)
	rawStateFunc = func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error
)

// whileAdvancing shows the progress of work, and ends it when that stops. With --timeout, it ends it after that time instead.
func whileAdvancing(ctx context.Context, a *cmdutil.App, work func(context.Context) error) error {
	ctx, cancel := a.WithTimeout(longwork.WithLog(ctx, a.Infof), farDeadline)
	defer cancel()
	if a.Timeout == 0 {
		ctx, cancel = longwork.WithLimit(ctx, stallTimeout)
		defer cancel()
	}
	switch err := work(ctx); {
	case err == nil:
		return nil
	case longwork.HasStalled(ctx): // err is not wrapped, because it would pass for an interrupt
		return bus.E(bus.Unavailable, "gave up after making no progress for %s: %s", term.FormatDuration(stallTimeout), err.Error()).
			WithHint("unibusctl status, and then repeat the command")
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return bus.E(bus.Unavailable, "timed out after %s (--timeout): %s", a.Timeout, err.Error()).
			WithHint("repeat the command without --timeout, UNIBUS_TIMEOUT and NATS_TIMEOUT, so that it runs for as long as it makes progress")
	default:
		return err
	}
}

// withRawState connects to the cluster and calls do with access to the control-plane records as they are stored. If
// busSeedPath names a seed for the NATS account BUS, do also gets access to the messages and files of rooms.
func withRawState(ctx context.Context, a *cmdutil.App, dial dialFunc, busSeedPath string, do rawStateFunc) error {
	return whileAdvancing(ctx, a, func(ctx context.Context) error {
		dialRooms := sync.OnceValues(func() (*nats.Conn, error) {
			reach := a.Endpoints()
			reach.Pings = transferPingInterval
			dial := func(ctx context.Context) (*nats.Conn, error) {
				return reach.Dial(ctx, busSeedPath, "_INBOX_membership")
			}
			return withFailover(a, dial)(ctx)
		})
		if busSeedPath != "" {
			go dialRooms() //nolint:errcheck // the second call returns the result; after an earlier error the process ends
		}
		d, err := a.OpenLive(ctx, cmdutil.LiveOptions{Dial: withFailover(a, dial), Raw: true, SyncTimeout: initialSyncTimeout})
		if err != nil {
			return err
		}
		defer d.Close()
		var rooms *backup.Rooms
		if busSeedPath != "" {
			nc, err := dialRooms()
			if err != nil {
				return err
			}
			rooms = backup.OpenRooms(nc, d.View)
			defer debug.SetGCPercent(debug.SetGCPercent(roomsGCPercent))
		}
		defer rooms.Close()
		return do(ctx, d.Live, rooms)
	})
}

// withFailover lets the connections of dial go on at another node. Otherwise they wait for their own.
func withFailover(a *cmdutil.App, dial dialFunc) dialFunc {
	return func(ctx context.Context) (*nats.Conn, error) {
		nc, err := dial(ctx)
		if err == nil {
			_ = nc.SetServerPool(a.Endpoints().NATS) // if an address is invalid, it keeps its own
		}
		return nc, err
	}
}

// repeatWithRawState is withRawState for a backup. The failure of a node can end any of its steps, so it begins again on new
// connections, if mayRepeat allows that.
func repeatWithRawState(ctx context.Context, a *cmdutil.App, dial dialFunc, busSeedPath string, mayRepeat func() bool, do rawStateFunc) error {
	ctx, cancel := a.WithTimeout(ctx, farDeadline)
	defer cancel()
	hasBegun := false
	var failedAt time.Time // for the first time
	for attempt := 1; ; attempt++ {
		err := withRawState(ctx, a, dial, busSeedPath, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
			hasBegun = true
			return do(ctx, live, rooms)
		})
		failedAt = cmp.Or(failedAt, time.Now())
		isLast := attempt == maxBackupAttempts || time.Since(failedAt) > failoverTimeout
		mayBeOfNode := hasBegun && term.ExitCode(err) == term.ExitUnavailable
		if isLast || !mayBeOfNode || !mayRepeat() || stream.Pause(ctx, backupAttemptInterval) != nil {
			return err
		}
		a.Infof("retrying: the backup begins again from the start, because a node may have failed: %v", err)
	}
}
