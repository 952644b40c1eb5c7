package ui

import (
	"context"

	"unibus.internal/bus"
)

const (
	maxOwnerAuditRecords = 500
	maxActorLookups      = 20 // each takes a request
)

// auditTab is what an account's owner sees of the audit log.
type auditTab struct {
	Events    []auditEvent `json:"events"` // the newest first
	Truncated bool         `json:"cut"`    // there may be older events
}

// loadAuditTab returns the newest audit entries about an account that the user owns.
func (s *server) loadAuditTab(ctx context.Context, account bus.AppAccount) (*auditTab, error) {
	records, next, err := s.API.Audit(ctx, bus.AuditQuery{Account: account, Newest: true, Limit: maxOwnerAuditRecords})
	if err != nil {
		return nil, err
	}
	grants, err := s.API.Grants(ctx, bus.GrantQuery{Account: account, All: true})
	if err != nil {
		return nil, err
	}

	names := map[string]string{}
	for _, g := range grants {
		names[g.NKey] = string(g.Handle)
	}
	if !s.manager.hasHome() { // the API would reject the lookups, and record that in the audit log
		s.nameOutsideActors(ctx, records, names)
	}
	return &auditTab{Events: toAuditEvents(records, names), Truncated: next != ""}, nil
}

// nameOutsideActors adds the actors of records that names lacks, such as admins without a grant. It uses the lookup that
// is open to any member, which finds only active users. So a former key stays a key, and isn't linked to its successor.
func (s *server) nameOutsideActors(ctx context.Context, records []bus.AuditRecord, names map[string]string) {
	wasLookedUp := map[string]bool{}
	for _, r := range records {
		if names[r.Actor] != "" || wasLookedUp[r.Actor] || len(wasLookedUp) == maxActorLookups {
			continue
		}
		if _, err := bus.ParseUserKey(r.Actor); err != nil { // an operator or a node
			continue
		}
		wasLookedUp[r.Actor] = true
		if user, err := s.API.User(ctx, r.Actor); err == nil { // otherwise the key is shown
			names[r.Actor] = string(user.Handle)
		}
	}
}

// hasHome reports whether the user is confined to one application account.
func (rm *roomManager) hasHome() bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return rm.me != nil && rm.me.Home != ""
}
