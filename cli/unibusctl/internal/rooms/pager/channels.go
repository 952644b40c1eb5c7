package pager

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
)

// quotaPeriod is the time window over which Options.Quota limits the number of ntfy messages.
const quotaPeriod = 24 * time.Hour

// channels sends notifications through the pager's two delivery channels: ntfy and a shell command. It is safe for concurrent
// use.
type channels struct {
	ntfy            *ntfy.Server       // nil: there is only the command
	command         *forward.Forwarder // its Command may be empty
	commandFromStep int                // see Options.ExecFrom
	quota           int
	now             func() time.Time
	status          *status
	// commandIdentity returns the room (as a message) and the user to pass to the shell command in its environment.
	commandIdentity func() (client.Message, bus.Handle)

	mu   sync.Mutex
	sent []time.Time // when ntfy has accepted a message, within quotaPeriod
}

// route selects the channels for a notification: ntfy, the shell command, or both.
type route struct{ ntfy, exec bool }

func (r route) isEmpty() bool { return r == route{} }

// delivery is one notification for one person.
type delivery struct {
	ntfy.Notification
	via          route
	unackedCount int // number of alerts that need a response, passed to the command as UNIBUS_OPEN
}

// channelsForStep returns the delivery channels to use at the given escalation step.
func (c *channels) channelsForStep(step int) route {
	isCommandDue := c.ntfy == nil || step >= c.commandFromStep
	return route{ntfy: c.ntfy != nil, exec: c.command.Command != "" && isCommandDue}
}

// sendAll sends the notifications concurrently and returns, for each one, the channels that accepted it. It also
// updates the pager's health status for both channels.
func (c *channels) sendAll(ctx context.Context, deliveries []delivery) []route {
	accepted := make([]route, len(deliveries))
	ntfyErrs := make([]error, len(deliveries))
	execErrs := make([]error, len(deliveries))

	var running sync.WaitGroup
	for i, d := range deliveries {
		runCommand := func() {
			execErrs[i] = c.runCommand(ctx, d)
			accepted[i].exec = execErrs[i] == nil
		}
		if d.via.exec {
			running.Go(runCommand)
		}

		if !d.via.ntfy {
			continue
		}
		running.Go(func() {
			ntfyErrs[i] = c.ntfy.Notify(ctx, d.Notification)
			accepted[i].ntfy = ntfyErrs[i] == nil
			if accepted[i].ntfy {
				c.countTowardQuota()
			} else if d.Urgent && !d.via.exec && c.command.Command != "" {
				// ntfy failed to send an urgent page, so fall back to the command.
				runCommand()
			}
		})
	}
	running.Wait()

	if ctx.Err() != nil {
		return accepted
	}

	c.updateStatus(accepted, cmp.Or(ntfyErrs...), cmp.Or(execErrs...))
	return accepted
}

// updateStatus records the health of both channels after a round of notifications, given the first error of each. A
// channel's problem is cleared only if it has delivered something.
func (c *channels) updateStatus(accepted []route, ntfyErr, execErr error) {
	if ntfyErr != nil {
		c.status.set(checkSending, fmt.Errorf("a notification was not sent: %w", ntfyErr))
	} else if slices.ContainsFunc(accepted, func(r route) bool { return r.ntfy }) {
		c.status.set(checkSending, nil)
	}

	if execErr != nil {
		c.status.set(checkCommand, fmt.Errorf("the command has failed: %w", execErr))
		c.command.PrintFailureOutput("command", execErr)
	} else if slices.ContainsFunc(accepted, func(r route) bool { return r.exec }) {
		c.status.set(checkCommand, nil)
	}
}

func (c *channels) runCommand(ctx context.Context, d delivery) error {
	m, handle := c.commandIdentity()
	m.Topic = "alert"
	m.Data = []byte(d.Text)
	return c.command.RunOnce(ctx, m, string(handle),
		"UNIBUS_TO="+string(d.To), "UNIBUS_OPEN="+strconv.Itoa(d.unackedCount), "UNIBUS_RINGS="+strconv.FormatBool(d.Urgent))
}

// deleteAll deletes superseded notifications from users' phones. It ignores errors, because a failure only leaves an extra
// notification on a phone.
func (c *channels) deleteAll(ctx context.Context, ids map[bus.Handle]string) {
	var running sync.WaitGroup
	for user, id := range ids {
		running.Go(func() {
			if c.ntfy.Delete(ctx, user, id) == nil {
				c.countTowardQuota()
			}
		})
	}
	running.Wait()
}

// countTowardQuota records that ntfy has accepted a message.
func (c *channels) countTowardQuota() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.quota > 0 {
		c.sent = append(c.sent, c.now())
	}
}

// hasUsedQuota reports whether the ntfy messages sent in the last day have reached the given fraction of the daily
// quota.
func (c *channels) hasUsedQuota(fraction float64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	// Forget the messages that no longer count.
	for start := c.now().Add(-quotaPeriod); len(c.sent) > 0 && c.sent[0].Before(start); {
		c.sent = c.sent[1:]
	}
	return c.quota > 0 && float64(len(c.sent)) >= fraction*float64(c.quota)
}

// newNotificationID returns an ID that no earlier notification of this kind has.
func newNotificationID(room bus.RoomID, kind string, now time.Time) string {
	return notificationPrefix(room, kind) + strconv.FormatInt(now.UnixMicro(), 36)
}

func notificationPrefix(room bus.RoomID, kind string) string { return string(room) + "_" + kind + "_" }
