package streamio

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/cli/unibusctl/internal/term"
)

// This file finds out what the auth services of earlier releases deny to a restore, so that it begins no step which it cannot end.

var errTooOld = term.Reworded("the auth services run an older release, which does not allow this change to a stream or consumer",
	"the auth services are too old to allow it").Err()

type rights struct {
	updatesStreams   bool // and pauses consumers
	updatesConsumers bool
}

func (c *Client) findRights(ctx context.Context) (found rights, err error) {
	c.permissionsMu.Lock()
	defer c.permissionsMu.Unlock()
	if c.permissions != nil {
		return *c.permissions, nil
	}
	found.updatesConsumers, err = c.mayPublish(ctx, "$JS.API.CONSUMER.CREATE.UNIBUS_probe.probe")
	found.updatesStreams = found.updatesConsumers
	if err == nil && !found.updatesConsumers {
		found.updatesStreams, err = c.mayPublish(ctx, "$JS.API.STREAM.UPDATE.UNIBUS_probe")
	}
	if err == nil {
		c.permissions = &found
	}
	return found, err
}

// mayPublish sends an empty request, which changes nothing. A server reports a denial before it answers the next ping.
func (c *Client) mayPublish(ctx context.Context, subject string) (bool, error) {
	nc, err := c.Conn(ctx)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, uploadTimeout)
	defer cancel()
	if err := cmp.Or(nc.Publish(subject, nil), nc.FlushWithContext(ctx)); err != nil {
		return false, err
	}
	denial := nc.LastError()
	isDenied := errors.Is(denial, nats.ErrPermissionViolation) && strings.Contains(denial.Error(), subject)
	return !isDenied, nil
}

func (w *Writer) noteLackingRights() {
	if !w.rights.updatesStreams && w.own().Replicas > 1 {
		w.note("a stream that sources it can get its messages again, because the auth services are too old: after the upgrade, run unibusctl cluster check --deep")
	}
	for _, c := range w.Consumers {
		if !w.rights.updatesConsumers && c.settings().InactiveThreshold > 0 {
			w.note("consumer %s can expire before the restore ends, because the auth services are too old", c.Name)
		}
	}
}

// update is like Query, for a request that changes a stream or consumer. A server does not respond to one that is forbidden.
func (c *Client) update(ctx context.Context, name string, request any) error {
	if found, err := c.findRights(ctx); err != nil || !found.updatesStreams {
		return cmp.Or(err, errTooOld)
	}
	return c.Query(ctx, name, request, nil)
}
