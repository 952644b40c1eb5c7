package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"runtime/debug"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// This file provides the connections and time limits for backups and restores.

const (
	// stallTimeout is how long a backup or a restore may go without progress.
	stallTimeout = 15 * time.Minute
	// farDeadline means "no limit". With no deadline at all, logins and requests would fall back to the short timeouts
	// of other commands.
	farDeadline = 365 * 24 * time.Hour
	// InitialSyncTimeout limits how long a backup or restore waits to load the control-plane state. It is longer than a leader
	// election, because these commands run unattended.
	InitialSyncTimeout = 15 * time.Second
	// transferPingInterval is long, because on a slow link the response to a ping waits behind the messages of several rooms.
	transferPingInterval = 10 * time.Second
	// roomsGCPercent is the garbage collector's target while rooms are read. Each of a room's three replicas sends up
	// to 32 MiB ahead, which a client can't lower, and Go's default would double that.
	roomsGCPercent = 25

	// Together, the attempts of a backup outlast the leader elections after a node freezes. An attempt that fails more
	// than failoverTimeout after the first failure has another cause and may have taken hours, so it isn't retried.
	maxBackupAttempts     = 4
	backupAttemptInterval = 3 * time.Second
	failoverTimeout       = 3 * time.Minute
)

type (
	dialFunc     = func(context.Context) (*nats.Conn, error)
	rawStateFunc = func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error
)

// runWithStallTimeout calls work and logs its progress. It cancels work after stallTimeout without progress or, if
// --timeout is set, after that total time instead.
func runWithStallTimeout(ctx context.Context, a *cmdutil.App, work func(context.Context) error) error {
	// Without --timeout, the deadline is practically unlimited. It still keeps requests from using their short default
	// timeouts.
	ctx, cancel := a.WithTimeout(longwork.WithLog(ctx, a.Infof), farDeadline)
	defer cancel()
	if a.Timeout == 0 {
		ctx, cancel = longwork.WithLimit(ctx, stallTimeout)
		defer cancel()
	}

	switch err := work(ctx); {
	case err == nil:
		return nil
	case longwork.HasStalled(ctx): // don't wrap err, which would be mistaken for an interrupt
		return bus.E(bus.Unavailable, "gave up after making no progress for %s: %s", wording.FormatDuration(stallTimeout), err.Error()).
			WithHint("unibusctl status, and then repeat the command")
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return bus.E(bus.Unavailable, "timed out after %s (--timeout): %s", a.Timeout, err.Error()).
			WithHint("repeat the command without --timeout, UNIBUS_TIMEOUT and NATS_TIMEOUT, so that it runs for as long as it makes progress")
	default:
		return err
	}
}

// WithStoredData connects to the cluster and calls do with access to the control-plane records (users, rooms and
// permissions) exactly as they are stored, for a backup or restore. If busSeedPath names a seed for the NATS account
// BUS, do also gets access to the messages and files of rooms. The work is canceled if it stalls.
func WithStoredData(ctx context.Context, a *cmdutil.App, dial dialFunc, busSeedPath string, do rawStateFunc) error {
	return runWithStallTimeout(ctx, a, func(ctx context.Context) error {
		dialRooms := sync.OnceValues(func() (*nats.Conn, error) {
			reach := a.Endpoints()
			reach.Pings = transferPingInterval
			dial := func(ctx context.Context) (*nats.Conn, error) {
				return reach.Dial(ctx, busSeedPath, "_INBOX_membership")
			}
			return withFailover(a, dial)(ctx)
		})

		// Connect to the account BUS in the background while the records load.
		if busSeedPath != "" {
			go dialRooms() //nolint:errcheck // the second call returns the result; after an earlier error the process ends
		}
		d, err := a.OpenLive(ctx, cmdutil.LiveOptions{Dial: withFailover(a, dial), Raw: true, SyncTimeout: InitialSyncTimeout})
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

			// Collect garbage more often, because reading rooms buffers much data. The inner call sets the new target
			// now, and the deferred one restores the old.
			defer debug.SetGCPercent(debug.SetGCPercent(roomsGCPercent))
		}
		defer rooms.Close() // safe on nil

		return do(ctx, d.Live, rooms)
	})
}

// withFailover wraps dial so that its connections can reconnect to any node. Otherwise they would wait for their
// original server to return.
func withFailover(a *cmdutil.App, dial dialFunc) dialFunc {
	return func(ctx context.Context) (*nats.Conn, error) {
		nc, err := dial(ctx)
		if err == nil {
			_ = nc.SetServerPool(a.Endpoints().NATS) // on an invalid address, nc keeps its current server
		}
		return nc, err
	}
}

// withStoredDataAndRetries is like WithStoredData, for a backup. A node failure can break any step of a backup, so if do fails
// because something was unavailable, it is called again on new connections, as long as mayRetry returns true.
func withStoredDataAndRetries(ctx context.Context, a *cmdutil.App, dial dialFunc, busSeedPath string, mayRetry func() bool, do rawStateFunc) error {
	// Set a practically unlimited deadline. Without any, logins and requests would use their short default timeouts.
	ctx, cancel := a.WithTimeout(ctx, farDeadline)
	defer cancel()

	hasBegun := false
	var firstFailedAt time.Time
	for attempt := 1; ; attempt++ {
		err := WithStoredData(ctx, a, dial, busSeedPath, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
			hasBegun = true
			return do(ctx, live, rooms)
		})

		firstFailedAt = cmp.Or(firstFailedAt, time.Now())
		isLastAttempt := attempt == maxBackupAttempts || time.Since(firstFailedAt) > failoverTimeout

		// A failure before do was ever called isn't retried.
		mayBeNodeFailure := hasBegun && clierr.ExitCode(err) == clierr.ExitUnavailable
		if isLastAttempt || !mayBeNodeFailure || !mayRetry() || tick.Pause(ctx, backupAttemptInterval) != nil {
			return err
		}
		a.Infof("retrying: the backup begins again from the start, because a node may have failed: %v", err)
	}
}
