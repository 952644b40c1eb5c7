package streamcopy

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file guards against an old server that is connected to the unibus account as a leaf node.

const (
	// The probes continue for 3 s, because a subscription takes a while to cross a leaf node link.
	maxLinkProbes     = 12
	linkProbeInterval = 250 * time.Millisecond
)

// checkLeafLink rejects a final run without AcceptsLink if the old cluster is connected to the unibus account as a
// leaf node. The old streams and their active copies would then both get each new message.
func (r *run) checkLeafLink(ctx context.Context) (err error) {
	if !r.Final || len(r.jobs) == 0 || !r.AllowsLeaves {
		return nil
	}

	r.isLinked, err = r.probeLeafLink(ctx)
	switch {
	case err != nil:
		return bus.E(bus.Unavailable, "cannot find out whether the old cluster is linked to account %s: %w", r.Account, err).
			WithHint("repeat the command")
	case r.isLinked && !r.AcceptsLink:
		return bus.E(bus.Conflict, "no stream was activated: the old cluster is linked to account %s as a leaf node, so both would "+
			"store and acknowledge each message", r.Account).
			WithHint("stop the applications that use these streams on both clusters, and repeat the command with --linked. " +
				"Keep them stopped until you have restarted the old servers without JetStream. See: unibusctl help migration")
	}
	return nil
}

// probeLeafLink reports whether a message published in the unibus account reaches the old account. The names of the
// linked servers wouldn't show that, because a link may join another account of the old server, or lead through a third
// server.
func (s Sides) probeLeafLink(ctx context.Context) (isLinked bool, err error) {
	oldConn, err := s.Old.Conn(ctx)
	if err != nil {
		return false, err
	}
	unibusConn, err := s.New.Conn(ctx)
	if err != nil {
		return false, err
	}

	// Use an inbox, because the old login is sure to have permission to subscribe to that.
	inbox, err := oldConn.SubscribeSync(oldConn.NewRespInbox())
	if err != nil {
		return false, err
	}
	defer func() { _ = inbox.Unsubscribe() }()

	for range maxLinkProbes {
		// The flushes make sure that both servers are responding. Otherwise, silence would prove nothing.
		if err := errors.Join(ctx.Err(), unibusConn.Publish(inbox.Subject, nil), unibusConn.Flush(), oldConn.Flush()); err != nil {
			return false, err
		}
		if _, err := inbox.NextMsg(linkProbeInterval); !errors.Is(err, nats.ErrTimeout) {
			return err == nil, err
		}
	}
	return false, nil
}
