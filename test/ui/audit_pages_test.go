package ui

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/test/team"
)

// This file has the steps of TestUILists that are about the audit log.

const shownEvents = ".ev summary > span"

// writeAudit appends entries to the audit log, and returns when they are stored.
func (u *uiSuite) writeAudit(t *testing.T, entries []bus.AuditEntry) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	writer := audit.NewWriter(audit.Config{Conn: u.Ops(), Instance: "filler"})
	var running sync.WaitGroup
	running.Go(func() { writer.Run(ctx) })
	defer running.Wait()
	defer stop()

	for batch := range slices.Chunk(entries, 50) {
		for _, e := range batch[:len(batch)-1] {
			writer.RecordAsync(e)
		}
		noFailure(t, writer.Record(ctx, batch[len(batch)-1]))
	}
}

func (s *listSuite) checkAuditPaging(t *testing.T) {
	leaver := staffName(500)
	s.runAs(t, s.alice, "user", "revoke", leaver, "--yes")
	revocation := "alice revoked " + leaver
	page, c := s.openAs(t, s.alice)
	c.visit("happened", revocation) // the outcome is stored a moment after the response

	// Logins with different keys, which are neither folded nor merged, follow the revocation.
	const logins = 450
	entries := []bus.AuditEntry{{
		At: time.Now().AddDate(0, 0, -20), Kind: bus.AuditOutcome, Action: audit.BackupCreate, Actor: "direct", Result: "ok", Detail: markup,
	}}
	for range logins {
		nkey := team.NewPerson(t, "visitor").Key().NKey()
		entries = append(entries, bus.AuditEntry{At: time.Now(), Kind: bus.AuditConnect, Action: "connect", Actor: nkey, User: nkey, Result: "allow"})
	}
	s.writeAudit(t, entries)

	c.load("happened", "No user was denied access in these entries.")
	c.wantCount(".ev", 100)
	s.checkLook(t, page, "audit-first-page", 900)

	// The keyboard leads from page to page, and each login appears once.
	var seen []string
	for {
		seen = append(seen, strings.Split(fmt.Sprint(c.Eval(`[...document.querySelectorAll("`+shownEvents+`")].map(e => e.textContent).join("|")`)), "|")...)
		if c.Eval(`(e => (e?.focus(), !!e))(document.querySelector("#older"))`) != true {
			break
		}
		address := c.Eval("location.hash")
		page.Press("Enter")
		c.Wait(consoleTimeout, fmt.Sprintf(`location.hash !== %q && document.activeElement.matches(".ev summary")`, address))
	}
	visitors := slices.DeleteFunc(slices.Clone(seen), func(text string) bool { return !strings.HasPrefix(text, "U") })
	slices.Sort(visitors)
	if !slices.Contains(seen, revocation) || len(visitors) != logins || len(slices.Compact(visitors)) != logins {
		t.Errorf("the pages have shown %q", seen)
	}
	c.click("#newest")
	c.wantCount("#newest", 0)

	for _, view := range []string{"change", "access"} {
		c.click("#kind-" + view)
		c.wantTexts("#filter [aria-pressed=true], h1", slices.Repeat([]string{map[string]string{"change": "Changes", "access": "Access changes"}[view]}, 2)...)
		c.see(revocation)
		c.wantCount(".ev.small", 0)
	}
	c.load("happened/all/"+leaver+"///access", revocation)
	c.wantTexts(shownEvents, revocation)
	s.checkLook(t, page, "audit-of-user", 700)

	c.load("happened", "Older entries")
	c.fill("#last-day", time.Now().AddDate(0, 0, -10).Format(time.DateOnly))
	c.wantTexts(shownEvents, "A backup was created")
	c.wantMarkupAsText(".ev small")
	s.checkLook(t, page, "audit-until", 700)
}

// checkOwnerAuditNames checks that an owner sees the name of an admin who has no grant, but not whose a former key was.
func (s *listSuite) checkOwnerAuditNames(t *testing.T) {
	former := s.RegisterViaAPI(t, "rita", bus.Admin)
	s.runAs(t, former, "account", "grant", "shop", staffName(30))
	_, err := s.SDK(t, s.alice).RotateUser(t.Context(), "rita", team.NewPerson(t, "rita").Key())
	noFailure(t, err)
	s.runAs(t, s.alice, "account", "grant", "shop", staffName(31))

	page, c := s.openAs(t, s.ann)
	c.visit("accounts/shop//audit", "alice granted "+staffName(31))
	c.see(former.Key().NKey()[:12] + " granted " + staffName(30))
	s.checkLook(t, page, "owner-audit-names", 800)

	c.visit("happened", "Changes in your rooms")
	c.wantCount("#kind-access[hidden]", 1)
}
