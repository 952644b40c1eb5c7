package ui

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const (
	previewedEffect = "#permissions-preview:not([aria-busy]) :is(h3, dd)"
	allStreams      = "can read, create, change, purge and delete all streams"
	onlyWrites      = "can write to a stream only by publishing to a subject that it stores"
)

// teamSuite is a cluster with 300 users. bob has full access to the account shop, and alice is an admin without access.
type teamSuite struct {
	*uiSuite
	js    jetstream.JetStream
	admin *browser.Page
}

// With 300 users, an admin can page through, sort and search all of them, onboard a service and edit its permissions.
func TestUIOnboarding(t *testing.T) {
	tier.Long(t)
	s := &teamSuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop", "stats"}})}
	s.addHosts(t, 297)
	s.runAs(t, s.alice, "account", "grant", "shop", "bob")
	var err error
	s.js, err = jetstream.New(s.connectToAccount(t, 1, s.bob, "checkout"), jetstream.WithDefaultTimeout(cluster.Patience))
	noFailure(t, err)
	for name, size := range map[string]int{"ORDERS": 2000, "KV_carts": 10, oddStream: 900} {
		subject := fmt.Sprint("size.", size)
		_, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{subject}})
		noFailure(t, err)
		_, err = s.js.Publish(t.Context(), subject, []byte(strings.Repeat("x", size)))
		noFailure(t, err)
	}
	s.admin, _ = s.page(t, s.alice)
	s.admin.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"pages of users", s.checkUserPages},
		{"sorting", s.checkSorting},
		{"search", s.checkNameSearch},
		{"rejected forms", s.checkRejectedOnboarding},
		{"presets", s.checkPresetService},
		{"read-only", s.checkReadOnly},
		{"outdated form", s.checkOutdatedForm},
		{"only admins", s.checkOnlyAdmins},
	} {
		t.Run(step.name, func(t *testing.T) {
			s.Browser.T = t
			s.admin.Eval(`document.querySelector("dialog[open]")?.close()`)
			step.test(t)
		})
	}
	s.inBothBrowsers(t, s.checkOnboardAndEdit)
}

func (c console) text(css string) string {
	c.t.Helper()
	c.Wait(consoleTimeout, "!!document.querySelector("+quoteJS(css)+")")
	return fmt.Sprint(c.Eval("document.querySelector(" + quoteJS(css) + ").textContent"))
}

// fillDialog sets the open dialog's fields, given as pairs of name and value.
func (c console) fillDialog(fields ...string) {
	c.t.Helper()
	for i := 0; i < len(fields); i += 2 {
		c.fill("dialog[open] [name="+fields[i]+"]", fields[i+1])
	}
}

// finishDialog closes a dialog that shows a result.
func (c console) finishDialog() {
	c.t.Helper()
	c.wantTexts("dialog[open] .row .btn", "Done")
	c.click("dialog[open] .row .btn")
	c.wantCount("dialog.ask", 0)
}

func (u *uiSuite) showUser(t *testing.T, name string) bus.UserDetail {
	t.Helper()
	var shown struct{ User bus.UserDetail }
	u.readAs(t, u.alice, &shown, "user", "show", name)
	return shown.User
}

// connectWithToken connects with the URL and token that the onboarding dialog shows.
func (u *uiSuite) connectWithToken(t *testing.T, url, token string, options ...nats.Option) *nats.Conn {
	t.Helper()
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	nc, err := nats.Connect(url, append(options, nats.RootCAs(u.CA()), nats.Token(token), nats.NoReconnect(), nats.Timeout(cluster.Patience), quiet)...)
	noFailure(t, err)
	t.Cleanup(nc.Close)
	return nc
}

// wantPublishing checks that the server accepts a message on one subject, and rejects a message on another.
func wantPublishing(t *testing.T, nc *nats.Conn, allowed, denied string) {
	t.Helper()
	for _, subject := range []string{allowed, denied} {
		noFailure(t, nc.Publish(subject, nil))
		noFailure(t, nc.FlushTimeout(cluster.Patience))
		if err := nc.LastError(); errors.Is(err, nats.ErrPermissionViolation) != (subject == denied) {
			t.Errorf("after publishing to %s: %v", subject, err)
		}
	}
}

func (s *teamSuite) checkUserPages(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("people", "1 to 25 of 300")
	s.checkLook(t, s.admin, "users-paged", 1300)
	seen := map[string]bool{}
	for first := 1; first <= 300; first += 25 {
		c.see(fmt.Sprintf("%d to %d of 300", first, first+24))
		for name := range strings.FieldsSeq(fmt.Sprint(c.Eval(`[...document.querySelectorAll("#users .grid bdi")].map(e => e.textContent).join(" ")`))) {
			seen[name] = true
		}
		c.click("#users-next")
	}
	if len(seen) != 300 || !seen["alice"] || !seen["host-296"] {
		t.Errorf("the pages list %d different users", len(seen))
	}
	c.wantCount("#users-next:disabled", 1)
	c.fill("#users-search", "host-1")
	c.see("1 to 25 of 111")
	c.click("#users-next")
	c.click("#users .grid a")
	c.see("Login expires")
	c.click("#person .back")
	c.see("26 to 50 of 111")
	c.fill("#users-search", "")
}

func (s *teamSuite) checkSorting(t *testing.T) {
	c := inFront(t, s.admin)
	const firstUsers = "#users .grid tr:nth-child(-n+3) bdi"
	c.visit("people", "1 to 25 of 300")
	s.admin.Click("#users-by-name")
	c.wantTexts("#users [aria-sort=ascending]", "Name")
	s.admin.Press("Enter") // the heading keeps the focus
	c.wantTexts(firstUsers, "host-296", "host-295", "host-294")
	s.admin.Press("Enter")
	c.wantTexts(firstUsers, "admin", "alice", "bob")
	c.wantCount("[aria-sort]", 0)

	orders, err := s.js.Stream(t.Context(), "ORDERS")
	noFailure(t, err)
	for n := range 30 {
		config := jetstream.ConsumerConfig{Durable: fmt.Sprintf("worker-%02d", n)}
		if n == 17 {
			config.DeliverPolicy = jetstream.DeliverNewPolicy
		}
		_, err := orders.CreateConsumer(t.Context(), config)
		noFailure(t, err)
	}
	c.visit("accounts/shop", "1 to 25 of 30")
	c.click("#streams-by-size") // as text, 2.0 KiB would come before 900 B
	c.wantTexts("#streams tbody a", "KV_carts", "<img#src=x%41\ufffd", "ORDERS")
	c.click("#account-consumers-by-pending")
	c.wantTexts("#account-consumers tbody tr:first-child a", "ORDERS/worker-17")
	c.click("#account-consumers-by-name")
	c.wantTexts("#account-consumers [aria-sort=ascending]", "Name")
	c.click("#account-consumers-by-name")
	c.wantTexts("#account-consumers tbody tr:first-child a", "ORDERS/worker-29")
	c.click("#account-consumers-next")
	c.wantTexts("#account-consumers tbody tr:is(:first-child, :last-child) a", "ORDERS/worker-04", "ORDERS/worker-00")
	s.checkLook(t, s.admin, "account-sorted", 1500)
}

func (c console) searchFor(words string) {
	c.t.Helper()
	c.fill("#search [name=words]", words)
	c.click("#search .main")
}

func (s *teamSuite) checkNameSearch(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("search", "Finds accounts, streams and users")
	c.searchFor("shop")
	c.wantTexts("#named tbody tr > *", "shop", "account", "shop/<img#src=x%41\ufffd", "stream", "shop/KV_carts", "key-value bucket", "shop/ORDERS", "stream")
	s.checkLook(t, s.admin, "search-names", 600)
	c.click("#named tbody tr:nth-child(2) a")
	c.Wait(consoleTimeout, `document.querySelector("h1").textContent.includes("<img#src=x%41") && !document.querySelector("img")`)
	c.visit("search", "shop/KV_carts")
	c.searchFor("HOST")
	c.see("1 to 25 of 297")
	c.searchFor("host-296")
	c.wantTexts("#named tbody tr > *", "host-296", "machine user")
	c.searchFor(markup)
	c.see("No room messages were found.")
	c.wantCount("#named tbody tr, img", 0)

	c.Eval("document.activeElement.blur()")
	s.admin.Press("/")
	s.admin.Type("orders")
	c.wantTexts("dialog[open] li:first-child bdi", "shop/ORDERS")
	s.admin.Press("Enter")
	c.Wait(consoleTimeout, `location.hash === "#/accounts/shop/ORDERS"`)

	page, _ := s.page(t, s.bob) // a member finds neither other accounts nor users
	member := inFront(t, page)
	member.visit("search", "Finds accounts, streams and users")
	member.searchFor("s")
	member.wantTexts("#named tbody a", "shop", "shop/<img#src=x%41\ufffd", "shop/KV_carts", "shop/ORDERS")
}

// checkRejectedOnboarding checks that a mistake in the form is explained as text, and adds or changes no user.
func (s *teamSuite) checkRejectedOnboarding(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("accounts/shop//access", "Who has access")
	c.click("#onboard")
	c.fillDialog("user", "mistake")
	c.wantTexts("dialog[open] select:invalid option:checked", "choose…")
	for _, tt := range []struct{ user, allow, want string }{
		{"host-7", "a", "User host-7 already exists."},
		{"<img src=x>", "a", "<img src=x>"},
		{"mistake", "", "Enter at least one preset or subject pattern."},
		{"mistake", "<img/src=x>", `Invalid pattern "<img/src=x>"`},
	} {
		c.fillDialog("user", tt.user, "mode", "patterns", "allow_publish", tt.allow, "allow_subscribe", tt.allow)
		c.click("dialog[open] .main")
		c.Wait(consoleTimeout, `!!document.querySelector("dialog .fault")?.textContent.includes(`+quoteJS(tt.want)+`) && !document.querySelector("img")`)
	}
	for want, about := range map[bus.Code]dict{
		bus.Invalid:  {"account": "shop", "user": "mistake"},
		bus.NotFound: {"account": "shops", "user": "mistake", "permissions": dict{"mode": "full"}},
	} {
		if got := c.try("onboard", about); got != string(want) {
			t.Errorf("%v: got %s, want %s", about, got, want)
		}
	}
	c.visit("people", "1 to 25 of 300")
	if grants := s.showUser(t, "host-7").Grants; len(grants) > 0 {
		t.Errorf("an existing user was given %v", grants)
	}
}

// checkPresetService starts on the list of accounts, and uses a real keyboard and mouse.
func (s *teamSuite) checkPresetService(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("accounts", "Onboard a service")
	s.admin.Click("#onboard")
	s.admin.Type("intake")
	c.fillDialog("account", "shop", "mode", "patterns", "hours", "0")
	s.admin.Click("dialog [name=presets]")
	s.admin.Type("publish:size.2000")
	c.wantTexts(previewedEffect, "What this allows", "size.2000", "_INBOX.intake.>", onlyWrites)
	s.checkLook(t, s.admin, "onboard", 900)
	s.admin.Click("dialog[open] .main")
	c.see("It never expires.")
	s.checkLook(t, s.admin, "onboarded", 800)
	nc := s.connectWithToken(t, c.text("#service-url code"), c.text("#service-token code"), nats.CustomInboxPrefix(c.text("#service-inbox code")))
	c.finishDialog()
	_, err := nc.Request("size.2000", []byte("an order"), cluster.Patience)
	noFailure(t, err)

	// An edit on the user's page keeps all the parts of the grant that the admin doesn't touch.
	s.runAs(t, s.alice, "account", "grant", "shop", "intake", "--allow-responses", "2/90s", "--allow-subscribe", "jobs workers",
		"--max-connections", "3", "--expires", "30d")
	before := s.showUser(t, "intake").Grants[0]
	c.visit("people/intake", "jobs in queue group workers")
	c.wantTexts("#key-disabled", "disabled")
	c.click("#grants [id^=edit-]")
	c.fillDialog("deny_publish", "size.10")
	c.see("size.2000 (except size.10)")
	s.checkLook(t, s.admin, "edit-permissions", 1000)
	c.click("dialog[open] .main")
	c.see("The permissions are saved.")
	s.checkLook(t, s.admin, "edited-permissions", 700)
	c.finishDialog()
	s.checkLook(t, s.admin, "service", 1100)
	want := before.AccountRights
	want.Publish.Deny = []string{"size.10"}
	if after := s.showUser(t, "intake").Grants[0]; !after.Equal(want) || after.MaxConnections != 3 || !after.ExpiresAt.Equal(*before.ExpiresAt) {
		t.Errorf("the grant was %+v, and is %+v", before, after)
	}
}

// checkReadOnly checks that a person who is given read-only access can find and browse streams, consumers and messages.
func (s *teamSuite) checkReadOnly(t *testing.T) {
	carol := s.RegisterViaAPI(t, "carol", bus.Member)
	c := inFront(t, s.admin)
	c.visit("accounts/shop//access", "Who has access")
	c.click("#grant")
	c.fillDialog("user", "carol", "mode", "read-only", "hours", "8")
	c.see("Give an untrusted reader a separate account.")
	c.wantTexts("#permissions-preview dl > :last-child dd", "can read all streams")
	s.checkLook(t, s.admin, "grant-read-only", 800)
	c.confirm()
	granted := s.showUser(t, "carol")
	if granted.KeyDisabled || len(granted.Grants) != 1 || !granted.Grants[0].Equal(bus.ReadOnlyRights().For("carol")) {
		t.Errorf("carol is %+v", granted)
	}
	c.click("#edit-" + granted.NKey + "-shop")
	c.wantTexts("dialog[open] [name=mode] option:checked", "Read-only: inspect streams and read stored messages")

	page, _ := s.page(t, carol)
	reader := inFront(t, page)
	reader.visit("accounts/shop", "ORDERS/worker-")
	reader.wantCount("#streams tbody tr", 3)
	s.checkLook(t, page, "account-read-only", 1700)
	reader.visit("search", "Finds accounts, streams and users")
	reader.searchFor("orders")
	reader.click("#named tbody a")
	reader.see("Backlog of worker-")
	reader.visit("accounts/shop/ORDERS/messages", "an order")
	reader.visit("accounts/shop/ORDERS/subjects", "size.2000")
}

// checkOutdatedForm checks that a form that was left open undoes neither a restriction nor a revocation.
func (s *teamSuite) checkOutdatedForm(t *testing.T) {
	c := inFront(t, s.admin)
	s.runAs(t, s.alice, "account", "grant", "stats", "host-250")
	c.visit("accounts/stats//access", "host-250")
	c.click("#grants [id^=edit-]")
	for _, want := range []struct{ command, grants string }{
		{"account grant stats host-250 --subscribe-only", "[subscribe-only]"},
		{"account revoke stats host-250 --yes", "[]"},
	} {
		s.runAs(t, s.alice, strings.Fields(want.command)...)
		c.click("dialog[open] .main")
		c.see("Nothing was saved")
		got := []string{}
		for _, g := range s.showUser(t, "host-250").Grants {
			got = append(got, g.String())
		}
		if fmt.Sprint(got) != want.grants {
			t.Errorf("after unibusctl %s, the grants are %v", want.command, got)
		}
	}
}

func (s *teamSuite) checkOnlyAdmins(t *testing.T) {
	page, _ := s.page(t, s.bob)
	c := inFront(t, page)
	c.visit("accounts/shop//access", "Who has access")
	c.wantCount("#onboard, [id^=edit-]", 0)
	for action, about := range map[string]dict{
		"onboard":          {"account": "shop", "user": "shop-helper", "permissions": dict{"mode": "subscribe-only"}},
		"edit-permissions": {"account": "shop", "user": "bob", "shown": "full", "permissions": dict{"mode": "subscribe-only"}},
	} {
		if got := c.try(action, about); got != string(bus.Forbidden) {
			t.Errorf("a member tries %s: %s", action, got)
		}
	}
}

// checkOnboardAndEdit checks that the servers enforce what the forms describe, and that the token is shown only once.
func (s *teamSuite) checkOnboardAndEdit(t *testing.T, c console, name string) {
	c.visit("accounts/shop//access", "Who has access")
	c.click("#onboard")
	c.fillDialog("user", name, "mode", "full")
	c.wantTexts(previewedEffect, "What this allows", "everything", "everything", allStreams)
	c.fillDialog("mode", "patterns", "allow_subscribe", "prices.>")
	c.see("can still publish to every subject and delete any stream")
	c.fillDialog("allow_publish", " invoices.{handle}\n\n<b&lt\n")
	first := []string{"invoices." + name + ", <b&lt", "prices.>", onlyWrites}
	c.wantTexts(previewedEffect, append([]string{"What this allows"}, first...)...)
	c.click("dialog[open] .main")
	url, token := c.text("#service-url code"), c.text("#service-token code")
	c.wantTexts("dialog[open] dd", first...)
	c.finishDialog()
	nc := s.connectWithToken(t, url, token)
	wantPublishing(t, nc, "invoices."+name, "refunds")
	user := s.showUser(t, name)
	if !user.Machine || !user.KeyDisabled || user.Role != bus.Member || len(user.Grants) != 1 {
		t.Errorf("the service is %+v", user)
	}

	c.click("#edit-" + user.NKey + "-shop")
	c.fillDialog("allow_publish", "refunds")
	c.wantTexts(previewedEffect, "Before", first[0], first[1], first[2], "After", "refunds", "prices.>", onlyWrites)
	c.click("dialog[open] .main")
	c.wantTexts("dialog[open] :is(h3, dd)", "Before", first[0], first[1], first[2], "Now", "refunds", "prices.>", onlyWrites)
	c.finishDialog()
	waitUntilClosed(t, nc)
	wantPublishing(t, s.connectWithToken(t, url, token), "refunds", "invoices."+name)
	if c.Eval("[document.body.textContent, location.href, JSON.stringify(sessionStorage), JSON.stringify(localStorage)].join().includes("+quoteJS(token)+")") != false {
		t.Error("the page still has the token")
	}
}
