package ui

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
)

// Audit records become sentences, the newest first. Repetitions are merged and
// counted, and a refusal has its reason. No field is null in JSON, because the page
// could not show it.
func TestAuditRecordsBecomeEvents(t *testing.T) {
	at := time.Date(2026, 12, 1, 3, 0, 0, 0, time.UTC)
	alice, ci := "U"+strings.Repeat("A", 55), "U"+strings.Repeat("C", 55)
	names := map[string]string{alice: "alice", ci: "ci"}
	record := func(minute int, e bus.AuditEntry) bus.AuditRecord {
		e.At = at.Add(time.Duration(minute) * time.Minute)
		return bus.AuditRecord{AuditEntry: e}
	}
	refused := bus.AuditEntry{
		Kind: bus.AuditConnect, Action: "connect", Actor: ci, User: ci, Result: "deny", Detail: "expired",
		From: "192.0.2.7",
	}
	folded := refused
	folded.Detail, folded.From = "82 more like this within 1m0s", ""
	unknown := bus.AuditEntry{
		Kind: bus.AuditConnect, Action: "connect", User: "U" + strings.Repeat("X", 55), Result: "deny", Detail: "unknown",
	}
	events := toAuditEvents([]bus.AuditRecord{
		record(0, bus.AuditEntry{Kind: bus.AuditAttempt, Action: audit.UserRevoke, Actor: alice, User: ci}),
		record(1, bus.AuditEntry{
			Kind: bus.AuditOutcome, Action: audit.MemberSet, Actor: alice, User: ci, Room: "ops",
			Result: "ok", Detail: "role writer",
		}),
		record(2, refused), record(3, refused), record(4, folded),
		record(5, unknown), record(6, unknown),
		record(7, bus.AuditEntry{
			Kind: bus.AuditNode, Action: "node.failed", Result: "failed",
			Detail: "n2: nothing is heard of it",
		}),
		record(8, bus.AuditEntry{Kind: bus.AuditNode, Action: "node.back", Result: "ok", Detail: "n2 serves again"}),
	}, names)
	want := []struct {
		text, why, next string
		times           int
	}{
		{"n2 recovered", "", "", 1},
		{"n2 failed", "nothing is heard of it", "", 1},
		{"Somebody with an unknown key was denied access", "", "", 2},
		{"ci was denied access", "the user has expired", "unibusctl user set ci --expires 90d", 84},
		{"alice gave or offered ci a role in ops", "as writer", "", 1},
	}
	if len(events) != len(want) {
		t.Fatalf("%d events: %+v", len(events), events)
	}
	for i, w := range want {
		if e := events[i]; strings.Join(e.Words, "") != w.text || e.Detail != w.why || e.Hint != w.next || e.Count != w.times {
			t.Errorf("event %d is %+v, want %+v", i, e, w)
		}
	}
	if doc, err := json.Marshal(events); err != nil || strings.Contains(string(doc), "null") {
		t.Errorf("%s: %v", doc, err)
	}
	if say := auditHeadline(events); say != "ci was denied access." {
		t.Errorf("the headline is %q", say)
	}
}
