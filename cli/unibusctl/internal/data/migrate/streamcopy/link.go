package streamcopy

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file has the guards for an old server that is a leaf node of the account.

const (
	// The probes go on for 3 s, because a subscription takes a while to cross a link.
	maxLinkProbes     = 12
	linkProbeInterval = 250 * time.Millisecond
)

// checkLink asks before a copy becomes active beside an old stream that gets the same messages.
func (r *run) checkLink(ctx context.Context) (err error) {
	if !r.Final || len(r.jobs) == 0 || r.ConfirmLink == nil {
		return nil
	}
	r.isLinked, err = r.probeLink(ctx)
	switch {
	case err != nil:
		return bus.E(bus.Unavailable, "cannot find out whether the old cluster is linked to account %s: %w", r.Account, err).
			WithHint("repeat the command")
	case r.isLinked:
		return r.ConfirmLink()
	}
	return nil
}

// probeLink reports whether a message in the account reaches the old one. The names of the linked servers would not tell: a link
// may join another account of the old server, or lead through a third. The inbox is one subject that the old login can surely read.
func (s Sides) probeLink(ctx context.Context) (isLinked bool, err error) {
	old, err := s.Old.Conn(ctx)
	if err != nil {
		return false, err
	}
	here, err := s.New.Conn(ctx)
	if err != nil {
		return false, err
	}
	inbox, err := old.SubscribeSync(old.NewRespInbox())
	if err != nil {
		return false, err
	}
	defer func() { _ = inbox.Unsubscribe() }()
	for range maxLinkProbes {
		// Silence counts only while both servers respond.
		if err := errors.Join(ctx.Err(), here.Publish(inbox.Subject, nil), here.Flush(), old.Flush()); err != nil {
			return false, err
		}
		if _, err := inbox.NextMsg(linkProbeInterval); !errors.Is(err, nats.ErrTimeout) {
			return err == nil, err
		}
	}
	return false, nil
}
