package issuerkeys

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

const (
	// keysAction is the audit log action for a fetch that an admin has requested, or that has changed the keys.
	keysAction = "issuer.keys"
	// maxUpdateAttempts limits the downloads of one update, if the issuer's record keeps changing during them.
	maxUpdateAttempts = 3
)

// request describes one update of an issuer's keys.
type request struct {
	issuer    bus.IssuerName
	actor     *admin.Live // stores the keys
	isByAdmin bool
}

// FetchNow downloads an issuer's keys on this node, whatever the schedule says, and stores them as caller. A confirmed
// result means that no node accepts a withdrawn key any more, or has a connection that logged in with one.
func (f *Fetcher) FetchNow(ctx context.Context, caller *admin.Live, name bus.IssuerName) (bus.Change, error) {
	return f.update(ctx, request{issuer: name, actor: caller, isByAdmin: true})
}

// update downloads an issuer's keys, stores them and records the outcome. If the issuer's record changes meanwhile,
// the download may be outdated, so it starts again.
func (f *Fetcher) update(ctx context.Context, r request) (bus.Change, error) {
	for attempt := 1; ; attempt++ {
		fetched, err := f.prepare(r)
		if err != nil {
			return bus.Change{}, err
		}

		startedAt := f.cfg.Admin.Now()
		fetched.Keys, err = fetchKeys(ctx, fetched.Issuer)
		if errors.Is(ctx.Err(), context.Canceled) { // the service is stopping, which says nothing about the issuer
			return bus.Change{}, ctx.Err()
		}
		if err != nil {
			f.recordOutcome(fetched.Issuer, startedAt, err)
			// Unavailable would blame the cluster, and make clients retry.
			return bus.Change{}, bus.E(bus.Conflict, "the keys of issuer %s cannot be fetched: %s", r.issuer, describeError(err))
		}

		result, err := storeKeys(ctx, r.actor, fetched)
		if bus.CodeOf(err) == bus.Conflict && attempt < maxUpdateAttempts {
			continue
		}
		f.recordOutcome(fetched.Issuer, startedAt, err)
		return result, err
	}
}

// prepare returns the issuer's current record and revision, for a download that is about to begin.
func (f *Fetcher) prepare(r request) (change.FetchedKeys, error) {
	state := f.cfg.Admin.View.State()
	issuer, exists := state.Issuer(r.issuer)
	switch {
	case !exists:
		return change.FetchedKeys{}, bus.E(bus.NotFound, "there is no issuer %s", r.issuer).WithHint("unibusctl issuer list")
	case issuer.Pasted:
		return change.FetchedKeys{}, bus.E(bus.Conflict, "the keys of issuer %s were supplied by an admin, so the nodes don't fetch them", r.issuer).
			WithHint("unibusctl issuer set %s --keys FILE", r.issuer)
	}
	return change.FetchedKeys{Issuer: issuer, Revision: state.IssuerRevision(r.issuer), IsRequested: r.isByAdmin}, nil
}

// storeKeys saves an issuer's signing keys, and records that in the audit log. A scheduled fetch that found no change
// writes nothing.
func storeKeys(ctx context.Context, actor *admin.Live, fetched change.FetchedKeys) (bus.Change, error) {
	if !fetched.IsRequested && fetched.Issuer.HasKeys(fetched.Keys) {
		return bus.Change{}, nil
	}

	entry := bus.AuditEntry{Detail: fmt.Sprintf("issuer %s, keys %s", fetched.Issuer.Name, strings.Join(record.IssuerKeyIDs(fetched.Keys), " "))}
	result, err := actor.Change(ctx, keysAction, entry, func() (change.Result, error) { return actor.Store.StoreFetchedKeys(ctx, fetched) })
	if err != nil {
		return result, fmt.Errorf("the new keys cannot be stored: %w", err)
	}
	return result, nil
}
