package ui

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
)

// sourceOf pages backwards through the entries of log that match, as a node does. It looks at no more than reach entries at a
// time, like a node that runs out of time.
func sourceOf(log []bus.AuditRecord, reach int, matches func(bus.AuditRecord) bool) auditSource {
	return func(_ context.Context, before string) (page []bus.AuditRecord, next string, err error) {
		searched := 0
		for _, r := range slices.Backward(log) {
			if before != "" && audit.CompareCursors(audit.CursorOf(r), before) >= 0 {
				continue
			}
			if matches(r) {
				page = slices.Insert(page, 0, r)
			}
			if searched++; searched == reach || len(page) == auditBatchSize {
				return page, audit.CursorOf(r), nil
			}
		}
		return page, "", nil
	}
}

// The pages of overlapping queries, which advance at different speeds, have each entry once and in order.
func TestAuditPagesHaveEachEntryOnce(t *testing.T) {
	var log []bus.AuditRecord
	for n := range 3000 {
		log = append(log, bus.AuditRecord{
			At: time.Unix(int64(n/2), 0), Kind: bus.AuditOutcome, Action: audit.UserRevoke, Result: "ok", Detail: fmt.Sprint(n),
			Seq: uint64(1 + n/7), Index: n % 7,
		})
	}
	isDense := func(r bus.AuditRecord) bool { return r.Seq > 300 && r.Index%2 == 0 }
	isRare := func(r bus.AuditRecord) bool { return r.Seq%50 == 1 }
	var want []string
	for _, r := range slices.Backward(log) {
		if isDense(r) || isRare(r) {
			want = append(want, r.Detail)
		}
	}

	for _, reach := range []int{20, 450, len(log)} {
		scope := auditScope{
			sources: []auditSource{sourceOf(log, reach, isDense), sourceOf(log, 2*reach+1, isRare)},
			prepare: func(_ context.Context, batch []bus.AuditRecord) ([]bus.AuditRecord, error) { return batch, nil },
		}
		var got []string
		for filter := (auditFilter{}); ; {
			page, err := readAuditPage(t.Context(), scope, filter)
			if err != nil || len(page.Events) > auditEventsPerPage {
				t.Fatalf("%d events: %v", len(page.Events), err)
			}
			for _, e := range page.Events {
				got = append(got, e.Detail)
			}
			if filter.before = page.Older; page.Older == "" {
				break
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("with a reach of %d, got %v, want %v", reach, got, want)
		}
	}
}

func TestAuditFilter(t *testing.T) {
	now := time.Unix(100_000, 0)
	for address, want := range map[string][2]time.Time{
		"": {now.Add(-24 * time.Hour)}, "2": {now.Add(-2 * time.Hour)}, "all": {},
		"5~9": {time.Unix(5, 0), time.Unix(9, 0)}, "~9": {{}, time.Unix(9, 0)}, "5~": {time.Unix(5, 0)},
	} {
		if f, err := parseAuditFilter(address, now); err != nil || !f.since.Equal(want[0]) || !f.until.Equal(want[1]) {
			t.Errorf("%q is from %s to %s: %v", address, f.since, f.until, err)
		}
	}
	for _, wrong := range []string{"2~1", "x~9", "0", "-1", "24/bob/No Room", "24///No Account", "24////nothing"} {
		if _, err := parseAuditFilter(wrong, now); err == nil {
			t.Errorf("%q is accepted", wrong)
		}
	}

	f, err := parseAuditFilter("all/bob/ops/shop/access", now)
	byActor := bus.AuditQuery{Actor: "bob", Room: "ops", Account: "shop", Access: true, Newest: true, Limit: auditBatchSize}
	byUser := byActor
	byUser.Actor, byUser.User = "", "bob"
	if got := f.queries(); err != nil || !slices.Equal(got, []bus.AuditQuery{byActor, byUser}) {
		t.Errorf("the queries are %+v: %v", got, err)
	}
}
