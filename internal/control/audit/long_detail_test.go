package audit

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// The outcome of a grant keeps the largest rights that a user can have. No other entry grows, and none outgrows a block.
func TestLongDetail(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	largest := bus.AccountAccess{Account: "shop", Mode: bus.AccountPatterns}
	for bus.ValidateAccountAccess([]bus.AccountAccess{largest}) == nil || largest.Publish.IsZero() {
		largest.Publish.Allow = append(largest.Publish.Allow, strings.Repeat("<", 100)+".>")
	}
	grant := bus.AuditEntry{Kind: bus.AuditOutcome, Action: "account.grant", Result: "ok", Detail: largest.String()}
	if got := sanitizeEntry(grant, now).Detail; got != grant.Detail {
		t.Errorf("kept %d of %d bytes", len(got), len(grant.Detail))
	}
	for name, edit := range map[string]func(*bus.AuditEntry){
		"an attempt":        func(e *bus.AuditEntry) { e.Kind = bus.AuditAttempt },
		"a refusal":         func(e *bus.AuditEntry) { e.Result = "refused" },
		"a member's action": func(e *bus.AuditEntry) { e.Action = "room.member.set" },
	} {
		e := grant
		if edit(&e); len(sanitizeEntry(e, now).Detail) != maxTextSize {
			t.Errorf("%s is not cut", name)
		}
	}
	for _, character := range []string{"a", "<", "é", "\x1b"} {
		grant.Detail = strings.Repeat(character, 100<<10)
		got := sanitizeEntry(grant, now)
		raw, _ := json.Marshal(got)
		if len(raw) > maxBlockSize/2 || !strings.HasSuffix(got.Detail, " [cut]") || strings.Contains(got.Detail, "\x1b") {
			t.Errorf("%q: %d bytes, which end with %q", character, len(raw), raw[len(raw)-20:])
		}
		if sanitizeEntry(got, now) != got {
			t.Errorf("%q changes when it is cleaned again", character)
		}
	}
}
