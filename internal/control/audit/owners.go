package audit

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// ReadAsOwner returns a page of the audit entries that an owner of wanted.Account may read, and the cursor for the next
// page. Those are the changes to the account and the requests for its streams from ownerSince on, without addresses.
// Paging works as in [Read]. It returns a bus.Forbidden error if wanted selects a user or an actor.
func ReadAsOwner(
	ctx context.Context, nc *nats.Conn, wanted bus.AuditQuery, ownerSince time.Time,
) (records []bus.AuditRecord, next string, err error) {
	q, err := newOwnerQuery(wanted, ownerSince)
	if err != nil {
		return nil, "", err
	}

	records, next, err = readPage(ctx, nc, q)
	for i := range records {
		records[i].From = "" // owners manage the account, but should not monitor its users
	}
	return records, next, err
}

func newOwnerQuery(wanted bus.AuditQuery, ownerSince time.Time) (query, error) {
	// These filters would tell an owner which names exist, and which keys belong to one person.
	if wanted.User != "" || wanted.Actor != "" {
		return query{}, bus.E(bus.Forbidden, "only admins and auditors can filter the audit log by user or actor").
			WithHint("unibusctl audit list --account %s", wanted.Account)
	}

	// Earlier entries may be about a removed account of the same name.
	if wanted.Since.Before(ownerSince) {
		wanted.Since = ownerSince
	}

	q, err := newQuery(wanted, nil)
	q.isForOwner = true
	return q, err
}

// isVisibleToOwners reports whether the owners of account may read e. It doesn't use AuditEntry.IsAboutAccount, which
// also searches free text that an outsider may have chosen.
func isVisibleToOwners(e bus.AuditEntry, account bus.AppAccount) bool {
	if account == "" || e.Account != account {
		return false
	}

	switch e.Action {
	case bus.AuditStreamDelete, bus.AuditStreamPurge, bus.AuditStreamUpdate, bus.AuditStreamConsumerDelete:
		return true // these have only an attempt
	}
	return mayHaveTakenEffect(e)
}
