package ui

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
)

// newest returns each record of the last hours exactly once, however long the audit
// log is. With a user it also returns what that user did.
func TestReadNewestAudit(t *testing.T) {
	now := time.Date(2026, 12, 1, 3, 0, 0, 0, time.UTC)
	var record []bus.AuditRecord // one entry per minute, for 30 days
	for n := range 30 * 24 * 60 {
		e := bus.AuditEntry{At: now.Add(time.Duration(n+1-30*24*60) * time.Minute), Actor: "alice", User: "bob"}
		if n%3 == 0 {
			e.User = "alice"
		}
		record = append(record, bus.AuditRecord{AuditEntry: e, Seq: uint64(n + 1)})
	}
	read := func(_ context.Context, q bus.AuditQuery) (page []bus.AuditRecord, next string, err error) {
		after, _ := strconv.ParseUint(q.After, 10, 64)
		for _, r := range record {
			if r.Seq <= after || r.At.Before(q.Since) || (!q.Until.IsZero() && !r.At.Before(q.Until)) ||
				(q.User != "" && r.User != q.User) || (q.Actor != "" && r.Actor != q.Actor) {
				continue
			}
			if len(page) == q.Limit {
				return page, strconv.FormatUint(page[len(page)-1].Seq, 10), nil
			}
			page = append(page, r)
		}
		return page, "", nil
	}
	for _, user := range []string{"", "alice"} {
		for _, since := range []time.Duration{time.Hour, 24 * time.Hour, 30 * 24 * time.Hour} {
			all, oldest, err := readNewestAudit(t.Context(), read,
				bus.AuditQuery{Since: now.Add(-since), User: user, Limit: 500}, now)
			if err != nil {
				t.Fatal(err)
			}
			seen := map[uint64]bool{}
			for _, r := range all {
				seen[r.Seq] = true
			}
			want := 0
			for _, r := range record {
				if !r.At.Before(oldest) {
					want++
				}
			}
			if len(seen) != len(all) || len(all) != want || (since <= 24*time.Hour && !oldest.Equal(now.Add(-since))) ||
				(now.Sub(oldest) < 24*time.Hour && since > 24*time.Hour) {
				t.Errorf("user %q since %s: %d entries back to %s, %d of them different, want %d", user, since, len(all),
					oldest, len(seen), want)
			}
		}
	}
}

// Empty periods do not count towards the page limit, so a quiet month is read to its start.
func TestEmptyAuditPeriodsAreNotCounted(t *testing.T) {
	now := time.Date(2026, 12, 15, 0, 0, 0, 0, time.UTC)
	q := bus.AuditQuery{Since: now.AddDate(0, -1, 0), User: "bob", Limit: 500}
	_, oldest, err := readNewestAudit(t.Context(),
		func(context.Context, bus.AuditQuery) ([]bus.AuditRecord, string, error) { return nil, "", nil }, q, now)
	if err != nil || !oldest.Equal(q.Since) {
		t.Errorf("back to %s: %v", oldest, err)
	}
}

// Queries for a past day stay within that day, and invalid filters are rejected.
func TestAuditFilterForOneDay(t *testing.T) {
	end := time.Date(2026, 12, 15, 0, 0, 0, 0, time.UTC)
	begin, read := end.Add(-24*time.Hour), 0
	_, oldest, err := readNewestAudit(t.Context(), func(_ context.Context, q bus.AuditQuery) ([]bus.AuditRecord, string, error) {
		if read++; q.Until.IsZero() || q.Until.After(end) || q.Since.Before(begin) {
			t.Errorf("it asks for %s until %s", q.Since, q.Until)
		}
		return nil, "", nil
	}, bus.AuditQuery{Since: begin, Until: end, Limit: 500}, end)
	if err != nil || !oldest.Equal(begin) || read == 0 {
		t.Errorf("%d questions, back to %s: %v", read, oldest, err)
	}
	s := newTestServer(t).server
	when, about, err := s.parseAuditFilter(fmt.Sprintf("%d~%d/bob/ops/shop", begin.Unix(), end.Unix()))
	if err != nil || about != (bus.AuditQuery{User: "bob", Room: "ops", Account: "shop"}) || !when().begin.Equal(begin) || !when().end.Equal(end) {
		t.Errorf("%+v: %v", about, err)
	}
	for _, wrong := range []string{"2~1", "x~9", "0", "-1", "24/bob/No Room", "24///No Account"} {
		if _, _, err := s.parseAuditFilter(wrong); err == nil {
			t.Errorf("%q is a time", wrong)
		}
	}
}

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
		{"alice added ci to ops", "as writer", "", 1},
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
