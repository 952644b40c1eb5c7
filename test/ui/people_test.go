package ui

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// peopleSuite is a cluster with the account shop and the durable room alerts, and the page of the admin alice.
type peopleSuite struct {
	*uiSuite
	admin *browser.Page
}

// The pages about users and invites say beforehand what can't be undone, and let an admin finish what they have begun.
func TestUIPeople(t *testing.T) {
	tier.Long(t)
	s := &peopleSuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop"}})}
	s.AddRoom("alerts", s.alice, bus.RoomOptions{Durable: true})
	s.admin, _ = s.page(t, s.alice)
	s.admin.Wait(consoleTimeout, `location.hash === "#/cluster"`)

	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"suspending a service", s.checkSuspendingService},
		{"demoting an admin", s.checkDemotingAdmin},
		{"a leaver's secrets", s.checkLeaversSecrets},
		{"a webhook's page", s.checkHookPage},
		{"invites", s.checkOpenInvites},
		{"a fleet for an account", s.checkFleetForAccount},
		{"an expiring grant", s.checkExpiringGrant},
		{"an expired service", s.checkExpiredService},
		{"an auditor", s.checkAuditorsView},
		{"commands", s.checkPrompts},
	} {
		t.Run(step.name, func(t *testing.T) {
			s.Browser.T = t
			s.admin.Eval(`document.querySelector("dialog[open]")?.close()`)
			s.admin.SetViewport(browser.Desk)
			step.test(t)
		})
	}
	s.Browser.T = t
}

// wantWarningInView checks that a dialog's warning needs no scrolling, even on a small phone.
func (s *peopleSuite) wantWarningInView(c console, text string) {
	c.t.Helper()
	s.admin.SetViewport(browser.Viewport{Width: 320, Height: 568})
	c.wantInView(pinnedWarnings, text)
	s.admin.SetViewport(browser.Desk)
}

func (c console) cancelDialog() {
	c.t.Helper()
	c.click("dialog[open] form > .row .btn:not(.main)")
	c.wantCount("dialog.ask", 0)
}

// canLogIn reports whether a node accepts a login token.
func (s *peopleSuite) canLogIn(token string) bool {
	nc, err := s.Dial(1, nats.Token(token), nats.NoReconnect(), nats.Timeout(cluster.Patience))
	if err == nil {
		nc.Close()
	}
	return err == nil
}

// canPublish reports whether a node accepts a message with a webhook's secret.
func (s *peopleSuite) canPublish(t *testing.T, secret string) bool {
	t.Helper()
	response, err := s.HTTP.Post(s.APIURL(1)+"/hooks/"+secret, "text/plain", strings.NewReader("done"))
	noFailure(t, err)
	noFailure(t, response.Body.Close())
	if response.StatusCode >= http.StatusMultipleChoices && response.StatusCode != http.StatusNotFound {
		t.Fatalf("the hook answers %s", response.Status)
	}
	return response.StatusCode != http.StatusNotFound
}

func (s *peopleSuite) checkSuspendingService(t *testing.T) {
	token := strings.TrimSpace(s.runAs(t, s.alice, "token", "create", "seed", "--account", "shop", "--subscribe-only", "--name", "first"))
	id, _ := bus.LoginTokenID(token)
	c := inFront(t, s.admin)
	c.visit("people/seed", "seed is not connected.")
	c.click("#suspend")
	s.wantWarningInView(c, "this permanently ends 1 login token.")
	c.see("Ends permanently: login token " + id)
	s.checkLook(t, s.admin, "suspend-dialog", 700)
	c.cancelDialog()
	if !s.canLogIn(token) {
		t.Fatal("the token has ended, although the suspension was cancelled")
	}

	c.click("#suspend")
	c.confirm()
	c.wantTexts("#acts h2", "seed is suspended.")
	c.click("#back")
	c.wantCount("#resume", 1)
	c.wantCount("#replace-"+id, 0)
	c.click("#resume")
	c.wantTexts("#acts h2", "seed is resumed, but may still be locked out.")
	c.see("The earlier login tokens of seed are permanently invalid.")
	c.wantCount("#replace-"+id, 1)
	s.checkLook(t, s.admin, "resumed", 1200)

	c.click("#replace-" + id)
	s.checkLook(t, s.admin, "replace-token", 700)
	c.click("dialog[open] .main")
	replacement := c.text("dialog .cmd code")
	c.finishDialog()
	c.wantCount("#replace-"+id, 0)
	c.click("#back")
	if !s.canLogIn(replacement) || s.canLogIn(token) {
		t.Error("only the new token should work")
	}
}

func (s *peopleSuite) checkDemotingAdmin(t *testing.T) {
	dana := s.RegisterViaAPI(t, "dana", bus.Admin)
	s.runAs(t, dana, "invite", "create", "--uses", "5", "--handles", "db-*")
	s.runAs(t, dana, "hook", "create", "alerts", "cron")
	c := inFront(t, s.admin)
	c.visit("people/dana", "dana is not connected.")
	c.click("#edit-user")
	c.fillDialog("role", "member")
	s.wantWarningInView(c, "this permanently ends 1 invite.")
	s.checkLook(t, s.admin, "demote-dialog", 900)
	c.click("dialog[open] .main")
	c.see("The change is saved.")
	c.see("unibusctl hook renew alerts cron")
	c.finishDialog()

	c.visit("people/alice", "alice has")
	c.click("#edit-user")
	c.fillDialog("role", "auditor")
	s.wantWarningInView(c, "you are giving up your own admin role")
}

func (s *peopleSuite) checkLeaversSecrets(t *testing.T) {
	leaver := s.RegisterViaAPI(t, "lena", bus.Admin)
	token := strings.TrimSpace(s.runAs(t, leaver, "token", "create", "billing", "--account", "shop", "--subscribe-only", "--name", "first"))
	id, _ := bus.LoginTokenID(token)
	hooks := map[bus.HookName]bus.HookCreated{}
	for _, name := range []bus.HookName{"backup", "deploy", "nightly"} {
		created, err := s.SDK(t, leaver).CreateHook(t.Context(), "alerts", bus.NewHook{Name: name, Signed: name == "backup"})
		noFailure(t, err)
		hooks[name] = created
	}

	c := inFront(t, s.admin)
	c.visit("people/lena", "lena is not connected.")
	c.click("#revoke")
	c.see("4 credentials that this user may know")
	c.confirm()
	c.see("lena is revoked, but knows secrets that still work.")
	c.see("even for up to an hour after a renewal")
	c.click("#back")
	c.see(", by alice")
	c.click("#secrets summary")
	c.wantTexts("#secrets a", "Open the page of billing")
	s.checkLook(t, s.admin, "leaver", 1300)

	s.connectWithToken(t, s.NATSURL(1), token, nats.Name(markup))
	c.click("#end-secrets")
	s.wantWarningInView(c, "this permanently ends 4 secrets, and closes 1 open connection.")
	c.wantMarkupAsText("dialog li")
	s.checkLook(t, s.admin, "end-secrets", 700)
	c.cancelDialog()

	s.replaceLeaversHook(t, c, hooks["backup"])
	c.wantCount("#secrets details[open]", 1)

	c.click("#secret-revoke-" + hooks["deploy"].Hook.NKey)
	c.see("Revoke webhook deploy of room alerts permanently?")
	c.confirm()
	if s.canPublish(t, hooks["deploy"].Secret) {
		t.Error("the revoked hook still publishes")
	}

	c.click("#secret-rotate-" + id)
	c.click("dialog[open] .main")
	successor := c.text("dialog .cmd code")
	c.finishDialog()
	c.wantCount("#secret-rotate-"+id, 0)
	c.click("#secret-revoke-" + id)
	c.confirm()
	if !s.canLogIn(successor) || s.canLogIn(token) {
		t.Error("only the successor should work")
	}

	c.click("#end-secrets")
	c.see("this permanently ends 1 secret.")
	c.confirm()
	c.wantTexts("h1", "lena is revoked, and can't log in.")

	c.click("#user-audit")
	c.see("alice revoked lena")
}

// replaceLeaversHook renews a webhook from the leaver's page, and then ends the grace period of the secret that they know.
func (s *peopleSuite) replaceLeaversHook(t *testing.T, c console, hook bus.HookCreated) {
	key := hook.Hook.NKey
	c.click("#secret-renew-" + key)
	c.see("the current one works for up to an hour")
	c.click("dialog[open] .main")
	c.see("The previous secret expires")
	renewed := regexp.MustCompile(`ubh_[a-z2-7]{32}`).FindString(c.text("dialog[open]"))
	c.see(record.HookSigningKey(renewed))
	s.checkLook(t, s.admin, "renewed-hook", 800)
	c.finishDialog()

	c.see("It has been renewed, and that secret stops working by")
	c.wantCount("#secret-renew-"+key, 0)
	if text := c.text("#secrets"); strings.Contains(text, "hook renew alerts backup") {
		t.Errorf("the page asks for a second renewal: %s", text)
	}
	if !s.canPublish(t, hook.Secret) {
		t.Error("the old secret has no grace period")
	}
	s.checkLook(t, s.admin, "leaver-renewed", 1300)

	c.click("#secret-end-" + key)
	c.confirm()
	c.wantCount("#secret-end-"+key, 0)
	if s.canPublish(t, hook.Secret) || !s.canPublish(t, renewed) {
		t.Error("only the new secret should work")
	}
}

func (s *peopleSuite) checkHookPage(t *testing.T) {
	hook, err := s.SDK(t, s.alice).CreateHook(t.Context(), "alerts", bus.NewHook{Name: "grafana"})
	noFailure(t, err)
	c := inFront(t, s.admin)
	wantNoInternalName := func() {
		t.Helper()
		if text := fmt.Sprint(c.Eval("document.body.innerText")); strings.Contains(text, string(hook.Hook.Handle)) {
			t.Errorf("the page shows the hook's internal name: %s", text)
		}
	}

	c.visit("people/"+string(hook.Hook.Handle), "Hook grafana of room alerts is active.")
	c.wantTexts("#acts button", "Revoke")
	s.checkLook(t, s.admin, "hook", 600)
	c.click("#revoke")
	c.wantTexts("dialog[open] h2", "Revoke hook grafana of room alerts permanently?")
	c.see("All its secrets stop working immediately.")
	wantNoInternalName()
	s.checkLook(t, s.admin, "hook-revoke", 600)
	c.confirm()
	c.wantTexts("h1, #acts h2", "Hook grafana of room alerts is revoked.", "Hook grafana of room alerts is revoked.")
	wantNoInternalName()
	if s.canPublish(t, hook.Secret) {
		t.Error("the revoked hook still publishes")
	}
	c.click("#back")
	c.see(", by alice")
}

func (s *peopleSuite) checkOpenInvites(t *testing.T) {
	api := s.SDK(t, s.alice)
	_, err := api.CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Handle: "temp", Access: 30 * 24 * time.Hour})
	noFailure(t, err)
	fleet, err := api.CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Reusable: &bus.InviteReuse{MaxUses: 5, Handles: "web-*"}})
	noFailure(t, err)

	c := inFront(t, s.admin)
	c.visit("people", "Created by alice. Their access expires 30d after they join.")
	c.see("Created by alice. Their access has no expiry.")
	s.checkLook(t, s.admin, "open-invites", 1300)
	c.click("#withdraw-" + fleet.ID)
	c.wantInView("dialog p", "no new or rebuilt host can join with it")
	s.checkLook(t, s.admin, "withdraw", 700)
	c.cancelDialog()
	if shown := s.runAs(t, s.alice, "invite", "show", fleet.ID); strings.Contains(shown, "withdrawn") {
		t.Errorf("the invite was withdrawn without confirmation: %s", shown)
	}

	c.click("#withdraw-" + fleet.ID)
	c.confirm()
	c.wantCount("#withdraw-"+fleet.ID, 0)
}

func (s *peopleSuite) checkFleetForAccount(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("fleets", "Reusable invites")
	c.click("#new-fleet")
	c.click("dialog [name=accounts][value=shop]")
	c.fillDialog("handles", "edge-*", "mode", "patterns", "presets", "publish:metrics.{handle}.>")
	c.see("What this allows")
	s.checkLook(t, s.admin, "fleet-form", 1200)
	c.click("dialog[open] .main")
	c.see("--retry 10m")
	c.finishDialog()
	c.see("publish:metrics.{handle}.>")
}

// checkExpiringGrant keeps an admin's and the user's own page open while a promotion ends, and then the access itself.
func (s *peopleSuite) checkExpiringGrant(t *testing.T) {
	page, _ := s.page(t, s.bob)
	own := inFront(t, page)
	own.visit("people", "No grant for an application account.")
	c := inFront(t, s.admin)
	c.visit("people/bob", "No grant for an application account.")

	s.runAs(t, s.alice, "account", "grant", "shop", "bob", "--subscribe-only")
	s.runAs(t, s.bob, "token", "create", "--account", "shop")
	api, now := s.SDK(t, s.alice), time.Now()
	for _, change := range []bus.GrantChange{
		{Expires: true, ExpiresAt: new(now.Add(40 * time.Second))},
		{Rights: &bus.AccountRights{Mode: bus.AccountFull}, Expires: true, ExpiresAt: new(now.Add(20 * time.Second)), Temporary: true},
	} {
		_, err := api.GrantAccount(t.Context(), "shop", "bob", change)
		noFailure(t, err)
	}

	c.wantCount("#grants .later", 1)
	c.wantCount("#grants .later", 0)
	c.Wait(consoleTimeout, `document.querySelector("#grants tbody td").textContent.startsWith("subscribe-only")`)
	for _, p := range []*browser.Page{s.admin, page} {
		view := inFront(t, p)
		view.wantTexts("#tokens tbody .plate", "grant ended")
		view.wantCount("#grants tbody button, #tokens tbody button, #grants tbody tr:not(:has(.plate))", 0)
	}
	s.checkLook(t, page, "grant-expired-own", 1000)
	inFront(t, s.admin)
	s.checkLook(t, s.admin, "grant-expired", 1000)
}

// checkExpiredService gives an expired service more time, which doesn't bring its token back.
func (s *peopleSuite) checkExpiredService(t *testing.T) {
	id, _ := bus.LoginTokenID(strings.TrimSpace(s.runAs(t, s.alice, "token", "create", "trial", "--account", "shop", "--subscribe-only")))
	_, err := s.SDK(t, s.alice).PatchUser(t.Context(), "trial", bus.UserPatch{Expires: true, ExpiresAt: new(time.Now().Add(3 * time.Second))})
	noFailure(t, err)

	c := inFront(t, s.admin)
	c.visit("people/trial", "trial has expired, and can't log in.")
	c.click("#edit-user")
	c.fillDialog("hours", "0")
	c.click("dialog[open] .main")
	c.see("The earlier login tokens of trial are permanently invalid.")
	c.finishDialog()
	c.wantCount("#replace-"+id, 1)
}

func (s *peopleSuite) checkAuditorsView(t *testing.T) {
	leaver := s.RegisterViaAPI(t, "otto", bus.Admin)
	s.runAs(t, leaver, "token", "create", "mailer", "--account", "shop", "--subscribe-only")
	hook, err := s.SDK(t, leaver).CreateHook(t.Context(), "alerts", bus.NewHook{Name: "uptime"})
	noFailure(t, err)
	s.runAs(t, s.alice, "user", "revoke", "otto", "--known-secrets", "keep", "--yes")
	s.runAs(t, s.alice, "token", "create", "idle", "--account", "shop", "--subscribe-only")
	s.runAs(t, s.alice, "user", "suspend", "idle")
	s.runAs(t, s.alice, "user", "resume", "idle")
	s.runAs(t, s.alice, "invite", "create", "--uses", "5", "--handles", "ci-*")

	page, _ := s.page(t, s.RegisterViaAPI(t, "audrey", bus.Auditor))
	c := inFront(t, page)
	c.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	for _, view := range [][2]string{
		{"people", "Created by alice."},
		{"fleets", "ci-*"},
		{"people/idle", "access interrupted"},
		{"people/" + string(hook.Hook.Handle), "Hook uptime of room alerts is active."},
		{"accounts/shop//tokens", "mailer"},
		{"accounts/shop//access", "mailer"},
		{"people/otto", ", by alice"},
	} {
		c.visit(view[0], view[1])
		c.wantCount("main button:not([data-copy], .sort, .pager *), main .fault", 0)
	}
	c.wantTexts("#secrets a", "Open the page of mailer")
	s.checkLook(t, page, "leaver-auditor", 1100)

	if got := c.try("end-old-secret", dict{"room": "alerts", "name": "uptime"}); got != string(bus.Forbidden) && got != string(bus.NotFound) {
		t.Errorf("an auditor ends a hook's old secret: %s", got)
	}
}

// checkPrompts checks that the commands ask where the pages do.
func (s *peopleSuite) checkPrompts(t *testing.T) {
	ivy := s.RegisterViaAPI(t, "ivy", bus.Admin)
	invite, err := s.SDK(t, ivy).CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Reusable: &bus.InviteReuse{MaxUses: 5, Handles: "app-*"}})
	noFailure(t, err)
	for _, line := range []string{"user suspend ivy", "user set ivy --role member"} {
		s.wantAtTerminal(t, s.alice, line, "n", 1, "Ends permanently: their invite "+invite.ID)
	}
	s.wantAtTerminal(t, s.alice, "user set bob --role admin --expires 8h", "n", 1, "bob loses all access, not just this role")
	s.wantAtTerminal(t, ivy, "user set ivy --role auditor", "n", 1, "you are giving up your own admin role")
	s.wantAtTerminal(t, s.alice, "invite withdraw "+invite.ID, "n", 1, "up to 5 hosts named app-*", "no new or rebuilt host can join")

	s.runAs(t, s.alice, "account", "grant", "shop", "bob", "--owner", "--expires", "never")
	s.runAs(t, s.bob, "invite", "create", "shop-carol", "--account", "shop", "--read-only")
	s.wantAtTerminal(t, s.alice, "account grant shop bob --full", "n", 1, "Ends permanently: their invite", "take the ownership")

	s.runAs(t, s.alice, "hook", "create", "alerts", "twice")
	s.wantAtTerminal(t, s.alice, "hook renew alerts twice", "", 0, "The previous secret expires at", "![y/N]")
	s.wantAtTerminal(t, s.alice, "hook renew alerts twice", "n", 1, "has already been renewed", "!ubh_")
	s.wantPiped(t, s.alice, "hook renew alerts twice", 0, "The previous secret expires at")

	s.runAs(t, s.alice, "token", "create", "worker", "--account", "shop", "--subscribe-only")
	s.wantAtTerminal(t, s.alice, "user suspend worker", "y", 0, "Ends permanently: login token")
	s.wantPiped(t, s.alice, "user resume worker", 0, "To create a new one for account shop: unibusctl token create --user worker")
}
