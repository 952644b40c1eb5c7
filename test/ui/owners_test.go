package ui

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	accountButtons = "main button:not([data-copy], .sort)"
	pinnedWarnings = "dialog[open] form > .row .pinned"
)

// ownerSuite is a cluster in which ann leads the team of the account shop. bob has full access to it from an admin, and
// the user outsider belongs to the account stats.
type ownerSuite struct {
	*uiSuite
	ann, carol *team.Person
	lead       *browser.Page // ann's
	url, token string        // of the service shop-mailer
}

// A team lead runs their account in the browser, without an admin.
func TestUIAccountOwner(t *testing.T) {
	tier.Long(t)
	s := &ownerSuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop", "stats"}})}
	s.ann = s.RegisterViaAPI(t, "ann", bus.Member)
	s.runAs(t, s.alice, "account", "grant", "shop", "ann")
	s.RegisterViaAPI(t, "dan", bus.Member)
	outsider := s.RegisterViaAPI(t, "outsider", bus.Member)
	s.runAs(t, s.alice, "account", "grant", "shop", "bob")
	s.runAs(t, s.alice, "account", "grant", "stats", "outsider")
	s.runAs(t, outsider, "token", "create", "--account", "stats")

	s.lead, _ = s.page(t, s.ann)
	s.lead.Eval(`(parse => { window.received = ""; JSON.parse = text => (received += text, parse(text)); })(JSON.parse)`)

	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"an admin appoints the owner", s.checkAppointing},
		{"invite a colleague", s.checkInvitingColleague},
		{"grant access", s.checkGranting},
		{"onboard a service", s.checkOnboardingService},
		{"rotate its token", s.checkRotating},
		{"find out why it fails", s.checkDiagnosing},
		{"close a connection", s.checkClosing},
		{"the colleague's pages", s.checkHomeViewer},
		{"what an admin sees", s.checkAdminView},
		{"remove the colleague", s.checkRemovingColleague},
		{"audit log", s.checkAccountAudit},
		{"a temporary owner", s.checkTemporaryOwner},
		{"demotion", s.checkDemotion},
	} {
		t.Run(step.name, func(t *testing.T) {
			s.Browser.T = t
			step.test(t)
		})
	}
	s.Browser.T = t
}

// rowOf returns a selector for the row of a user's grant for the account shop.
func (s *ownerSuite) rowOf(t *testing.T, user string) string {
	t.Helper()
	return "#grants tr:has(#end-" + s.showUser(t, user).NKey + "-shop)"
}

func (s *ownerSuite) checkAppointing(t *testing.T) {
	page, _ := s.page(t, s.alice)
	c := inFront(t, page)
	c.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	c.visit("accounts/shop//access", "Who has access")
	c.click("#grant")
	c.fillDialog("user", "an")
	c.Wait(consoleTimeout, `[...document.querySelectorAll("dialog datalist option")].map(o => o.value).join() === "ann"`)
	c.fillDialog("user", "ann", "mode", "owner", "hours", "0")
	c.see("an owner can give anyone access to the account")
	s.checkLook(t, page, "appoint-owner", 800)
	c.click("dialog[open] .main")
	c.see("Added to the grant: owner.")
	c.finishDialog()
	c.wantTexts("#grants tbody th", "ann owner", "bob")
}

func (s *ownerSuite) checkInvitingColleague(t *testing.T) {
	c := inFront(t, s.lead)
	c.visit("accounts/shop//access", "Invite a user")
	c.wantTexts("#tabs a", "Overview", "Access", "Tokens", "Connections", "Problems", "Audit log")
	c.wantTexts(accountButtons, "Invite a user", "Onboard a service", "Grant access", "Change permissions", "End access") // none for ann
	c.wantCount(`main a[href^="#/people"]`, 0)

	invite := func(name string) (token string) {
		c.click("#invite")
		c.wantCount("dialog :is([name=role], [name=rooms], [name=accounts], [name=default], [value=owner])", 0)
		c.fillDialog("handle", name, "mode", "read-only")
		c.see("can read all streams")
		s.checkLook(t, s.lead, "owner-invite", 800)
		c.click("dialog[open] .main")
		token = regexp.MustCompile(`ubi_\S+`).FindString(c.text("dialog .cmd code"))
		c.finishDialog()
		return token
	}
	mistake := invite("shop-karol")
	c.wantTexts("#grants tr:has([id^=withdraw-]) th", "shop-karol invite")
	c.click("#grants [id^=withdraw-]")
	c.see("Nobody can join with it any more")
	c.confirm()
	c.wantCount("#grants [id^=withdraw-]", 0)
	if _, err := s.SDK(t, team.NewPerson(t, "shop-karol")).Enroll(t.Context(), mistake, ""); err == nil {
		t.Error("a withdrawn invite works")
	}

	s.carol = team.NewPerson(t, "shop-carol")
	_, err := s.SDK(t, s.carol).Enroll(t.Context(), invite("shop-carol"), "" /* the invite sets the username */)
	noFailure(t, err)
	c.wantTexts("#grants tbody th", "ann owner", "bob", "shop-carol home user delegated")
}

func (s *ownerSuite) checkGranting(t *testing.T) {
	c := inFront(t, s.lead)
	c.click("#grant")
	c.wantCount("dialog :is([value=owner], label:not([hidden]) > [name=delegate])", 0)
	c.fillDialog("user", "dan", "mode", "subscribe-only", "hours", "1")
	c.wantTexts(previewedPeriods, "subscribe-only", "no access")
	c.confirm()
	c.wantTexts(s.rowOf(t, "dan")+" th", "dan delegated")

	// The owner can't undo what they do to an admin's grant.
	c.click(s.rowOf(t, "bob") + " [id^=edit-]")
	c.fillDialog("mode", "read-only")
	c.wantTexts(pinnedWarnings, "Warning: an admin or a single sign-on group gave this access. You can narrow it, but only an admin can widen it again.")
	c.click("dialog[open] .row .btn:not(.main)")
	c.click(s.rowOf(t, "bob") + " [id^=end-]")
	c.see("only an admin can restore it")
	c.click("dialog[open] .row .btn:not(.main)")
}

func (s *ownerSuite) checkOnboardingService(t *testing.T) {
	c := inFront(t, s.lead)
	c.click("#onboard")
	c.fillDialog("user", "mailer", "mode", "patterns", "presets", "publish:mail.>")
	c.click("dialog[open] .main")
	c.see("must start with shop-")
	c.fillDialog("user", "shop-mailer")
	c.see("_INBOX.shop-mailer.>")
	s.checkLook(t, s.lead, "owner-onboard", 900)
	c.click("dialog[open] .main")
	s.url, s.token = c.text("#service-url code"), c.text("#service-token code")
	c.finishDialog()
	wantPublishing(t, s.connectWithToken(t, s.url, s.token, nats.Name(markup)), "mail.out", "<img/src=x>")
	c.wantTexts(s.rowOf(t, "shop-mailer")+" th", "shop-mailer home user delegated")
	s.checkLook(t, s.lead, "owner-access", 900)

	again := dict{"account": "shop", "user": "shop-mailer", "permissions": dict{"mode": "full"}}
	if got := c.try("onboard", again); got != string(bus.Conflict) {
		t.Errorf("onboarding an existing service: %s", got)
	}
}

func (s *ownerSuite) checkRotating(t *testing.T) {
	s.runAs(t, s.bob, "token", "create", "--account", "shop", "--name", "laptop")
	old := s.connectWithToken(t, s.url, s.token, nats.Name("mailer-1"))
	oldID, _ := bus.LoginTokenID(s.token)
	c := inFront(t, s.lead)
	c.visit("accounts/shop//tokens", "laptop")
	c.wantTexts("#tokens tbody :is(th, td:nth-child(2), button)", "bob", "laptop", "Revoke", "shop-mailer", "onboarding created by ann 1 open connection", "Rotate", "Revoke")
	c.click("#new-token")
	c.wantTexts("dialog [name=user] option", "ann", "shop-mailer")
	c.click("dialog[open] .row .btn:not(.main)")

	c.click("#rotate-" + oldID)
	c.see("mailer-1")
	c.wantTexts(pinnedWarnings, "Warning: 1 open connection will be closed in 1 day, unless you switch to the new token before then.")
	s.checkLook(t, s.lead, "rotate-token", 700)
	c.click("dialog[open] .main")
	c.see("The old token works until")
	successor := c.text("dialog .cmd code")
	c.finishDialog()
	wantPublishing(t, s.connectWithToken(t, s.url, successor), "mail.out", "<img/src=x>")
	noFailure(t, old.FlushTimeout(cluster.Patience))
	c.wantTexts("#tokens .in-use", "1 open connection", "1 open connection")
	s.checkLook(t, s.lead, "owner-tokens", 700)

	c.click("#revoke-" + oldID)
	c.wantTexts(pinnedWarnings, "Warning: 1 open connection will be closed, and can't reconnect with this token.")
	s.checkLook(t, s.lead, "revoke-token", 700)
	c.confirm()
	waitUntilClosed(t, old)

	if nc, err := nats.Connect(s.url, nats.RootCAs(s.CA()), nats.Token(s.token), nats.Name(markup)); err == nil {
		nc.Close()
		t.Fatal("a revoked token works")
	}
	s.token = successor
}

func waitUntilClosed(t *testing.T, nc *nats.Conn) {
	t.Helper()
	cluster.WaitFor(t, consoleTimeout, "the connection to close", func() error {
		if !nc.IsClosed() {
			return errors.New("it is open")
		}
		return nil
	})
}

func (s *ownerSuite) checkDiagnosing(t *testing.T) {
	c := inFront(t, s.lead)
	c.visit("accounts/shop//problems", "The login token has ended (revoked).")
	c.wantTexts("#refusals tbody th", "shop-mailer")
	c.wantMarkupAsText("#refusals td")
	c.see("Subject: <img/src=x>")
	c.wantCount("img", 0)

	s.connectWithToken(t, s.url, s.token)
	c.wantTexts("#refusals .plate", "has connected since then")
	s.checkLook(t, s.lead, "owner-problems", 1000)
}

func (s *ownerSuite) checkClosing(t *testing.T) {
	first := s.connectWithToken(t, s.url, s.token, nats.Name("mailer-a"))
	second := s.connectWithToken(t, s.url, s.token, nats.Name(markup))
	c := inFront(t, s.lead)
	c.visit("accounts/shop//connections", "mailer-a")
	c.wantCount("#connections .acts button", 2)
	id, _ := bus.LoginTokenID(s.token)
	c.wantTexts("#connections td .remark", "token "+id, "token "+id)
	s.checkLook(t, s.lead, "owner-connections", 600)
	c.Eval(`[...document.querySelectorAll("#connections tr")].find(row => row.textContent.includes("<img")).querySelector(".acts button").click()`)
	c.wantMarkupAsText("dialog[open] p")
	s.checkLook(t, s.lead, "close-connection", 600)
	c.confirm()
	waitUntilClosed(t, second)
	noFailure(t, first.FlushTimeout(cluster.Patience))
}

// checkHomeViewer uses the pages as the invited colleague, who has read-only access and no rooms.
func (s *ownerSuite) checkHomeViewer(t *testing.T) {
	js, err := jetstream.New(s.connectToAccount(t, 1, s.bob, "checkout"), jetstream.WithDefaultTimeout(cluster.Patience))
	noFailure(t, err)
	for _, name := range []string{"ORDERS", "OLD"} {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{strings.ToLower(name) + ".>"}})
		noFailure(t, err)
	}
	noFailure(t, js.DeleteStream(t.Context(), "OLD"))
	_, err = js.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "billing", FilterSubject: "order.new", MaxDeliver: 7})
	noFailure(t, err)

	page, _ := s.page(t, s.carol)
	c := inFront(t, page)
	c.Wait(consoleTimeout, `location.hash === "#/accounts/shop"`)
	c.wantTexts("#me", "shop-carol")
	c.wantTexts("#nav a", "Accounts", "Overview", "Users")
	c.wantTexts("#tabs a", "Overview", "Access", "Tokens", "Connections", "Problems")
	c.Wait(consoleTimeout, `/bob.*OLD/.test(document.querySelector("#attention")?.textContent)`)
	c.wantCount(`main a:is([href^="#/people"], [href^="#/happened"], [href$="//audit"])`, 0)
	s.checkLook(t, page, "viewer-overview", 1000)

	c.click(`#account-consumers a[href$="/billing"]`)
	c.click("#unacked-show")
	c.see("The filter order.new can't match any of the stream's subjects (orders.>)")
	c.wantTexts("#unacked .rights dd", "order.new", "explicit", "30s", "7", "1,000")
	s.checkLook(t, page, "viewer-consumer", 1100)

	for _, view := range [][2]string{
		{"//access", "shop-mailer"},
		{"//connections", "checkout"},
		{"//problems", "The login token has ended (revoked)."},
		{"//audit", "You don't have permission to see this tab."},
	} {
		c.visit("accounts/shop"+view[0], view[1])
		c.wantCount(accountButtons, 0)
	}
	c.visit("accounts/shop//tokens", "laptop")
	c.wantTexts(accountButtons, "Create a token")

	c.visit("people", "You belong to the account shop.")
	c.see("Last refused logins")
	c.wantCount("#refusals li, #violations li, .fault", 0) // the page hasn't tried to log in to the rooms
	s.checkLook(t, page, "home-user", 1100)
	c.visit("cluster", "nodes are healthy")
	c.visit("rooms", "Streams and buckets")
}

func (s *ownerSuite) checkAdminView(t *testing.T) {
	page, _ := s.page(t, s.alice)
	c := inFront(t, page)
	c.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	c.visit("accounts/shop//access", "Who has access")
	c.wantTexts("#grants tbody th", "ann owner", "bob", "dan delegated", "shop-carol home user delegated", "shop-mailer home user delegated")

	// An admin's change leaves the grant with the owners, unless the admin says otherwise.
	for _, isDelegated := range []bool{true, false} {
		c.click(s.rowOf(t, "dan") + " [id^=edit-]")
		c.fillDialog("hours", "8")
		if !isDelegated {
			c.click("dialog [name=delegate]:checked")
		}
		c.click("dialog[open] .main")
		c.finishDialog()
		if grant := s.showUser(t, "dan").Grants[0]; grant.Delegated != isDelegated {
			t.Errorf("the grant is %+v", grant)
		}
	}
}

func (s *ownerSuite) checkRemovingColleague(t *testing.T) {
	id, _ := bus.LoginTokenID(strings.TrimSpace(s.runAs(t, s.carol, "token", "create", "--account", "shop")))
	nc := s.connectToAccount(t, 2, s.carol, "report")
	c := inFront(t, s.lead)
	c.visit("accounts/shop//access", "shop-carol")
	c.click(s.rowOf(t, "shop-carol") + " [id^=end-]")
	c.see("Ends permanently: login token " + id)
	c.see("report from")
	s.checkLook(t, s.lead, "end-access", 700)
	c.confirm()
	waitUntilClosed(t, nc)
	c.wantTexts("#grants tbody th", "ann owner", "bob", "dan", "shop-mailer home user delegated")
}

func (s *ownerSuite) checkAccountAudit(t *testing.T) {
	c := inFront(t, s.lead)
	c.visit("accounts/shop//audit", "ann revoked the access of shop-carol")
	for _, entry := range []string{
		"ann created an invite", "ann withdrew an invite", "ann granted dan", "ann registered shop-mailer",
		"ann rotated a login token of shop-mailer", "ann closed connections of shop-mailer", "bob asked to delete the stream shop/OLD",
		"called shop-carol, account shop (read-only, private inbox)",
	} {
		c.see(entry)
	}
	s.checkLook(t, s.lead, "owner-audit", 1300)

	if received := fmt.Sprint(c.Eval("received")); !strings.Contains(received, "shop-mailer") || strings.Contains(received, "outsider") {
		t.Errorf("the owner's browser has received %s", received)
	}

	// The pages have asked for nothing that their users may not see.
	denials, _, err := s.SDK(t, s.alice).Audit(t.Context(), bus.AuditQuery{Kind: bus.AuditDenial})
	noFailure(t, err)
	for _, d := range denials {
		if d.Kind == bus.AuditDenial && d.Code == bus.Forbidden { // the query also returns the service's rejected logins
			t.Errorf("a request was denied: %+v", d.AuditEntry)
		}
	}
}

// checkTemporaryOwner onboards a service with the form's defaults. Its access must end with the ownership.
func (s *ownerSuite) checkTemporaryOwner(t *testing.T) {
	s.runAs(t, s.alice, "account", "grant", "shop", "bob", "--owner", "--expires", "8h", "--yes")
	page, _ := s.page(t, s.bob)
	c := inFront(t, page)
	c.visit("accounts", "Onboard a service")
	c.click("#onboard")
	c.fillDialog("user", "shop-probe", "mode", "subscribe-only")
	c.click("dialog[open] .main")
	c.see("and isn't renewed automatically")
	ownership, service := s.showUser(t, "bob").Grants[0], s.showUser(t, "shop-probe").Grants[0]
	if service.ExpiresAt == nil || !service.ExpiresAt.Equal(*ownership.ExpiresAt) {
		t.Errorf("the service has access until %v, and its creator is an owner until %v", service.ExpiresAt, ownership.ExpiresAt)
	}
}

func (s *ownerSuite) checkDemotion(t *testing.T) {
	c := inFront(t, s.lead)
	c.visit("accounts/shop//access", "Invite a user")

	page, _ := s.page(t, s.alice)
	admin := inFront(t, page)
	admin.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	admin.visit("accounts/shop//access", "Who has access")
	admin.click(s.rowOf(t, "ann") + " [id^=edit-]")
	admin.fillDialog("mode", "full")
	admin.see("this user stops being an owner")
	admin.click("dialog[open] .main")
	id, _ := bus.LoginTokenID(s.token)
	admin.see("unibusctl token rotate " + id)
	s.checkLook(t, page, "demoted-owner", 900)

	c = inFront(t, s.lead)
	c.wantCount(accountButtons, 0)
	c.wantTexts("#tabs a", "Overview", "Access", "Tokens", "Connections", "Problems")
	if got := c.try("ungrant", dict{"account": "shop", "user": "shop-mailer"}); got != string(bus.Forbidden) {
		t.Errorf("a former owner ends a grant: %s", got)
	}

	s.runAs(t, s.alice, "account", "grant", "shop", "ann", "--subscribe-only", "--yes")
	c.see("Other users are hidden")
	c.wantTexts("#tabs a, #grants tbody th", "Overview", "Access", "Tokens", "ann")
	s.runAs(t, s.alice, "account", "revoke", "shop", "ann", "--yes")
	c.Wait(consoleTimeout, `location.hash === "#/rooms"`)
}
