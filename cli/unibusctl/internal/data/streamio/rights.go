package streamio

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/cli/unibusctl/internal/wording"
)

// This file detects which requests an older auth service denies to a restore, so that the restore doesn't start a step
// that it can't finish.

var errTooOld = wording.Reworded("the auth services run an older release, which does not allow this change to a stream or consumer",
	"the auth services are too old to allow it").Err()

// permissions lists the JetStream requests that the client's login may make, but that older auth services deny.
type permissions struct {
	canUpdateStreams   bool // includes pausing consumers
	canUpdateConsumers bool
}

// fetchPermissions finds out whether the login may update streams and consumers, by sending harmless test requests. It
// caches the result.
func (c *Client) fetchPermissions(ctx context.Context) (perms permissions, err error) {
	c.permissionsMu.Lock()
	defer c.permissionsMu.Unlock()
	if c.permissions != nil {
		return *c.permissions, nil
	}

	// A login that may update consumers may also update streams, so the second test is often unnecessary.
	perms.canUpdateConsumers, err = c.mayPublish(ctx, "$JS.API.CONSUMER.CREATE.UNIBUS_probe.probe")
	perms.canUpdateStreams = perms.canUpdateConsumers
	if err == nil && !perms.canUpdateConsumers {
		perms.canUpdateStreams, err = c.mayPublish(ctx, "$JS.API.STREAM.UPDATE.UNIBUS_probe")
	}

	if err == nil {
		c.permissions = &perms
	}
	return perms, err
}

// mayPublish reports whether the login may publish to a JetStream API subject. It sends an empty request, which changes
// nothing.
func (c *Client) mayPublish(ctx context.Context, subject string) (bool, error) {
	nc, err := c.Conn(ctx)
	if err != nil {
		return false, err
	}

	// The server reports a denial before it answers the ping that Flush sends.
	ctx, cancel := context.WithTimeout(ctx, uploadTimeout)
	defer cancel()
	if err := cmp.Or(nc.Publish(subject, nil), nc.FlushWithContext(ctx)); err != nil {
		return false, err
	}

	denial := nc.LastError()
	isDenied := errors.Is(denial, nats.ErrPermissionViolation) && strings.Contains(denial.Error(), subject)
	return !isDenied, nil
}

// noteMissingPermissions adds a note for each risk that arises because the restore's login may not update streams or
// consumers. Auth services of older releases don't allow that.
func (w *Writer) noteMissingPermissions() {
	if !w.permissions.canUpdateStreams && w.finalConfig().Replicas > 1 {
		w.addNote("a stream that sources it can get its messages again, because the auth services are too old: after the upgrade, run unibusctl cluster check --deep")
	}
	for _, c := range w.Consumers {
		if !w.permissions.canUpdateConsumers && c.settings().InactiveThreshold > 0 {
			w.addNote("consumer %s can expire before the restore ends, because the auth services are too old", c.Name)
		}
	}
}

// update is like Query, for a request that changes a stream or consumer. It checks the permissions first, because a
// server doesn't respond to a forbidden request.
func (c *Client) update(ctx context.Context, endpoint string, request any) error {
	if perms, err := c.fetchPermissions(ctx); err != nil || !perms.canUpdateStreams {
		return cmp.Or(err, errTooOld)
	}
	return c.Query(ctx, endpoint, request, nil)
}
