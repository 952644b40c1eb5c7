package audit

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestOwnersReadOnlyTheirAccountsChanges(t *testing.T) {
	since := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
	q, err := newOwnerQuery(bus.AuditQuery{Account: "shop", Since: since.Add(-time.Hour)}, since)
	if err != nil {
		t.Fatal(err)
	}

	outcome := func(account bus.AppAccount, result, detail string) bus.AuditEntry {
		return bus.AuditEntry{At: since, Kind: bus.AuditOutcome, Action: AccountGrant, Account: account, Result: result, Detail: detail}
	}
	earlier := outcome("shop", "ok", "")
	earlier.At = since.Add(-time.Millisecond)
	for name, c := range map[string]struct {
		entry     bus.AuditEntry
		isVisible bool
	}{
		"a change":                    {outcome("shop", "ok", ""), true},
		"an unconfirmed change":       {outcome("shop", "unproven", ""), true},
		"a stream's deletion":         {bus.AuditEntry{At: since, Kind: bus.AuditAttempt, Action: bus.AuditStreamDelete, Account: "shop"}, true},
		"an attempt":                  {bus.AuditEntry{At: since, Kind: bus.AuditAttempt, Action: AccountGrant, Account: "shop"}, false},
		"a rejected change":           {outcome("shop", "refused", ""), false},
		"another account's change":    {outcome("shop-eu", "ok", "account shop"), false},
		"a mention in the detail":     {outcome("", "ok", "account shop, account bank"), false},
		"a change before appointment": {earlier, false},
	} {
		if got := q.matches(&c.entry); got != c.isVisible {
			t.Errorf("%s is visible: %t", name, got)
		}
	}

	unscoped, _ := newOwnerQuery(bus.AuditQuery{}, since)
	if entry := outcome("", "ok", ""); unscoped.matches(&entry) {
		t.Error("a query without an account matches an entry without one")
	}
	for _, filter := range []bus.AuditQuery{{Account: "shop", User: "bob"}, {Account: "shop", Actor: "bob"}} {
		if _, err := newOwnerQuery(filter, since); bus.CodeOf(err) != bus.Forbidden {
			t.Errorf("%+v: %v", filter, err)
		}
	}
}

// Whatever an owner has done before, their next change has an outcome of its own, or is rejected.
func TestOwnersChangeIsRecordedOrRejected(t *testing.T) {
	for _, action := range []string{
		AccountGrant, AccountRevoke, TokenCreate, TokenRotate, TokenRevoke, WorkloadSet, WorkloadRevoke, InviteCreate, InviteWithdraw,
		ConnectionKick,
	} {
		for _, result := range []string{"ok", "unproven"} {
			w := newIdleWriter()
			for range 6000 {
				_, _ = w.change("UOWNER", "room.blob.put", "ok") // uses up the quota for other entries
			}

			isRejected := false
			for i := 0; i < 3000 && !isRejected; i++ {
				entries, err := w.changeWith(bus.AuditEntry{Action: action, Actor: "UOWNER", Account: "shop", Result: result})
				_, isRejected = errors.AsType[*OverQuotaError](err)
				if !isRejected && entries < 2 {
					t.Fatalf("%s %d with the result %s has only %d entries: %v", action, i, result, entries, err)
				}
			}
			if isRejected == RemovesAccess(action) {
				t.Errorf("%s with the result %s is rejected: %t", action, result, isRejected)
			}
		}
	}
}

// Grants with long lists of subjects take no more of the access stream than short ones could.
func TestLongEntriesCostMoreQuota(t *testing.T) {
	w := newIdleWriter()
	grant := bus.AuditEntry{Action: AccountGrant, Actor: "UOWNER", Account: "shop", Result: "ok", Detail: strings.Repeat("a.> ", 2500)}
	encoded, _ := json.Marshal(grant)

	written := 0
	for range 5000 {
		if _, err := w.changeWith(grant); err == nil {
			written += len(encoded)
		}
	}
	if limit := int(accessStreamQuota.size())*usualEntrySize + len(encoded); written > limit || written < limit/2 {
		t.Errorf("an owner wrote %d bytes at once, and the limit is %d", written, limit)
	}
}

func TestHomeUsersShareOneQuota(t *testing.T) {
	w := newIdleWriter()
	w.cfg.Home = func(nkey string) bus.AppAccount {
		home, _, _ := strings.Cut(strings.TrimPrefix(nkey, "U"), "-")
		return bus.AppAccount(home)
	}

	countLogins := func(account string) (written int) {
		for i := range 20_000 {
			user := fmt.Sprintf("U%s-%d", account, i%200)
			w.RecordAsync(bus.AuditEntry{Kind: bus.AuditConnect, Action: "connect", Actor: user, Result: "allow", Detail: fmt.Sprint(i / 2000)})
			written += len(w.queue)
			w.queue, w.queuedAsync = nil, 0
		}
		return written
	}
	if shop, bank := countLogins("shop"), countLogins("bank"); shop != int(mainStreamQuota.burst) || bank != shop {
		t.Errorf("the home users of two accounts wrote %d and %d entries at once", shop, bank)
	}
}

// An account's owners read its summaries, so those must not count what the actor did elsewhere.
func TestSummariesStayWithinOneAccount(t *testing.T) {
	for name, actorsQuota := range map[string]float64{"repeats": mainStreamQuota.size(), "over the quota": 0} {
		w := newIdleWriter()
		w.bucketLocked("UBOB", w.now).tokens = actorsQuota
		for account, times := range map[bus.AppAccount]int{"shop": 30, "bank": 500} {
			for range times {
				w.RecordAsync(bus.AuditEntry{Kind: bus.AuditAttempt, Action: bus.AuditStreamDelete, Actor: "UBOB", Account: account})
			}
		}
		w.flushAllCounters()

		counted := 0
		for _, queued := range w.queue {
			if queued.entry.Account == "shop" {
				n := 1
				_, _ = fmt.Sscanf(queued.entry.Detail, "%d more", &n) // an entry without a count stands for itself
				counted += n
			}
		}
		if counted != 30 {
			t.Errorf("%s: the entries of shop count %d of its 30 requests", name, counted)
		}
	}
}

func TestInventedAccountsDoNotEvadeTheQuota(t *testing.T) {
	w := newIdleWriter()
	w.bucketLocked("UBOB", w.now).tokens = 0
	for i := range 100 {
		account := bus.AppAccount(fmt.Sprint("invented", i))
		w.RecordAsync(bus.AuditEntry{Kind: bus.AuditOutcome, Action: TokenCreate, Actor: "UBOB", Account: account, Result: "refused"})
	}
	w.flushAllCounters()

	if len(w.queue) != 1 {
		t.Errorf("a user without quota wrote %d entries, want one summary", len(w.queue))
	}
}
