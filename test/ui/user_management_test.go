package ui

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
)

// This file has the steps of TestUIAdminTasks that check one page or form each.

const (
	previewedPeriods = "dialog .comparison:not([aria-busy]) .period > p > b"
	reviewedNames    = "#review tbody th"
	listedUsers      = "#users .grid tbody th bdi"
)

// readOnlyEffect is what the page says about read-only access: publishing, subscribing and streams.
var readOnlyEffect = []string{"no messages, only requests to read", "only the replies to those requests", "can read all streams"}

func (s *companySuite) checkUserList(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("people", "1 to 25 of 300")
	c.wantTexts("#users .grid tbody .plate", "suspended", "expired")
	c.wantTexts(`#users tr:has([href="#/people/bob"]) td`, "active", "member", "shop", "–", "connected")
	c.wantTexts(`#users tr:has([href="#/people/staff-001"]) td`, "active", "member", "shop, stats", "–", "unknown")
	s.checkLook(t, s.admin, "user-list", 640)

	for _, tt := range []struct{ filter, value, want string }{
		{"status", "suspended", "staff-002"},
		{"status", "expired", "staff-003"},
		{"role", "admin", "admin alice"},
		{"account", "stats", "staff-001"},
		{"group", "dev", "ida"},
		{"group", markup, "zoe"},
	} {
		c.fill("#filter-"+tt.filter, tt.value)
		c.wantTexts(listedUsers, strings.Fields(tt.want)...)
		if tt.value == markup {
			c.wantMarkupAsText("#users td")
			c.see(" ago") // signing in counts as being seen
		}
		c.fill("#filter-"+tt.filter, "")
	}

	c.visit("people/zoe", "Single sign-on groups")
	c.wantMarkupAsText("#person dd")
	c.visit("people/staff-002", "staff-002 is suspended, and can't log in.")
	c.see("can't be used while the user is suspended")
	s.checkLook(t, s.admin, "user-suspended", 1000)
}

func (s *companySuite) checkRoleAndExpiry(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("people/staff-003", "staff-003 has expired, and can't log in.")
	c.click("#edit-user")
	c.fillDialog("role", "auditor", "hours", "168")
	c.wantTexts(previewedPeriods, "auditor", "no access")
	c.see("staff-003 loses all access, not just this role.")
	s.checkLook(t, s.admin, "edit-user", 800)
	c.confirm()
	c.wantTexts("h1", "staff-003 is not connected.")
	user := s.showUser(t, "staff-003")
	if user.Role != bus.Auditor || (time.Until(*user.ExpiresAt)-7*24*time.Hour).Abs() > time.Hour {
		t.Errorf("the user is %+v", user.UserInfo)
	}

	// A form that was left open doesn't undo another admin's change.
	c.click("#edit-user")
	c.fillDialog("role", "admin")
	s.runAs(t, s.alice, "user", "set", "staff-003", "--role", "member", "--yes")
	c.click("dialog[open] .main")
	c.wantCount("dialog .fault", 1)
	if role := s.showUser(t, "staff-003").Role; role != bus.Member {
		t.Errorf("the role is %s", role)
	}

	c.visit("people/staff-200", "No grant for an application account.")
	c.click("#edit-user")
	c.fillDialog("hours", "date", "until", time.Now().AddDate(0, 2, 0).Format("2006-01-02T15:04"))
	c.confirm()
	if at := s.showUser(t, "staff-200").ExpiresAt; at == nil || (time.Until(*at)-61*24*time.Hour).Abs() > 4*24*time.Hour {
		t.Errorf("the user expires at %v", at)
	}
}

// checkLaterPermissions narrows temporary permissions, which also narrows the permanent ones that follow them.
func (s *companySuite) checkLaterPermissions(t *testing.T) {
	s.runAs(t, s.alice, "account", "grant", "shop", "staff-010", "--full", "--expires", "2h")
	c := inFront(t, s.admin)
	c.visit("people/staff-010", "publish:orders.>")
	c.click("#grants [id^=edit-]")
	c.wantTexts(previewedPeriods, "full", "custom", "full", "custom")
	c.wantCount("dialog .pinned", 0)

	c.fillDialog("mode", "read-only")
	c.see("this also changes the permissions that apply after the current ones expire")
	c.wantCount("dialog form > .row .pinned", 1)
	const laterPublishing = "dialog .comparison .period:last-child dl > :first-child dd"
	c.wantTexts(laterPublishing, "orders.>", "nothing")
	s.checkLook(t, s.admin, "edit-later-permissions", 900)
	c.click("dialog[open] .main")
	c.see("The permissions are saved.")
	c.wantTexts(laterPublishing, "orders.>", "nothing")
}

// checkSavingEarly saves a form before its preview has arrived. That works only if the preview has no warning.
func (s *companySuite) checkSavingEarly(t *testing.T) {
	s.runAs(t, s.alice, "account", "grant", "shop", "staff-011", "--full", "--expires", "2h")
	c := inFront(t, s.admin)
	chooseAndSave := func(user, mode string) {
		c.visit("people/"+user, user+" is not connected.")
		c.click("#grants [id^=edit-]")
		c.see("After")
		c.Eval(fmt.Sprintf(`(form => {
			form.elements.mode.value = %s;
			form.elements.mode.dispatchEvent(new Event("input"));
			form.requestSubmit();
		})(document.querySelector("dialog[open] form"))`, quoteJS(mode)))
	}

	chooseAndSave("staff-011", "subscribe-only")
	c.see("this also changes the permissions that apply after the current ones expire")
	c.wantTexts("dialog[open] .main:enabled", "Save")
	if grant := s.showUser(t, "staff-011").Grants[0]; grant.Mode != bus.AccountFull {
		t.Errorf("the form has saved %v before showing its warning", grant)
	}
	c.click("dialog[open] .row .btn:not(.main)")

	chooseAndSave("staff-012", "full")
	c.see("The permissions are saved.")
}

// checkEndedGrant extends a grant that another admin has just ended. That must not create one with full access.
func (s *companySuite) checkEndedGrant(t *testing.T) {
	s.runAs(t, s.alice, "account", "grant", "stats", "staff-100", "--subscribe-only")
	c := inFront(t, s.admin)
	c.visit("accounts/stats//access", "staff-100")
	c.click("#grant")
	c.fillDialog("user", "staff-100", "hours", "24")
	c.see("Until tomorrow")
	s.runAs(t, s.alice, "account", "revoke", "stats", "staff-100", "--yes")
	c.click("dialog[open] .main")
	c.see("so choose their permissions")
}

func (s *companySuite) checkRoomPreview(t *testing.T) {
	s.AddRoom("ops", s.alice, bus.RoomOptions{})
	s.Join("ops", s.bob, bus.Reader)
	s.runAs(t, s.alice, "room", "add", "ops", "staff-020")
	s.runAs(t, s.alice, "user", "suspend", "staff-020", "--yes")
	c := inFront(t, s.admin)
	c.visit("directory/ops", "ops has 3 members.")
	c.wantTexts("#directory tbody .plate", "suspended")

	c.visit("rooms/ops", "Members")
	c.click("#in-" + s.bob.Key().NKey())
	c.fillDialog("role", "owner", "for", "8")
	c.wantTexts(previewedPeriods, "reader", "owner", "reader")
	s.checkLook(t, s.admin, "edit-member", 800)
}

func (s *companySuite) checkInviteChoices(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("accounts/shop//access", "Who has access")
	c.click("#invite")
	c.wantCount("dialog [name=accounts][value=shop]:checked", 1)
	c.wantTexts("dialog[open] select:invalid option:checked", "choose…")
	c.click("dialog [name=accounts][value=stats]")
	c.click("dialog [name=rooms][value=ops]")
	c.fillDialog("handle", "grace", "mode", "patterns", "presets", "read-stream:PAY", "room_role", "reader", "hours", "720", "valid_for", "1")
	c.see("can read PAY")
	s.checkLook(t, s.admin, "invite-accounts", 1100)
	c.click("dialog[open] .main")
	c.finishDialog()

	invites, err := s.SDK(t, s.alice).Invites(t.Context())
	noFailure(t, err)
	var got []string
	for _, i := range invites {
		if i.Handle == "grace" && len(i.Accounts) == 2 && len(i.Rooms) == 1 {
			got = append(got, fmt.Sprint(i.Accounts[1].Account, i.Accounts[1].Presets, i.Rooms[0].Role, i.Access, i.ExpiresAt.Sub(i.CreatedAt).Round(time.Minute)))
		}
	}
	if want := fmt.Sprint(bus.AppAccount("stats"), []bus.Preset{"read-stream:PAY"}, bus.Reader, 30*24*3600, time.Hour); len(got) != 1 || got[0] != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := c.try("invite", dict{"role": "member", "accounts": []string{"shop"}}); got != string(bus.Invalid) {
		t.Errorf("an invite to an account without permissions: %s", got)
	}
}

func (s *companySuite) checkAccountTabs(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("accounts/shop//access", "Who has access")
	c.wantTexts("#grants tbody th:has(.plate)", markup+" group", "dev group", "grace invite", "staff-002 suspended")
	c.wantMarkupAsText("#grants th")

	for _, tab := range []struct{ address, name, text string }{
		{"", "Overview", "Streams and buckets"},
		{"//access", "Access", "Who has access"},
		{"//review", "Access review", "Check access"},
		{"//tokens", "Tokens", "Login tokens"},
		{"//connections", "Connections", "checkout"},
		{"//problems", "Problems", "Permission violations"},
	} {
		c.load("accounts/shop"+tab.address, tab.text)
		c.wantTexts("#tabs [aria-current]", tab.name)
		c.Wait(consoleTimeout, `document.querySelector("h1").textContent.startsWith("shop has") && document.documentElement.scrollHeight < 2500`)
		s.checkLook(t, s.admin, "account-tab"+strings.Replace(tab.address, "//", "-", 1), 800)
	}

	c.visit("people", "active users")
	c.fill("#filter-status", "revoked")
	c.wantTexts(listedUsers, "dave", "frank")
	c.fill("#filter-status", "")
	c.visit("people/dave", "Secrets that still need replacing")
	s.checkLook(t, s.admin, "user-revoked", 1100)
}

func (s *companySuite) checkStreamReview(t *testing.T) {
	c := inFront(t, s.admin)
	c.visit("accounts/shop/PAY", "Consumers")
	c.click(`#tabs [href$="/review"]`)
	c.see("Who can read stream PAY")
	c.see("open invite")
	c.see("grace")
	c.fill("#question [name=verb]", "delete")
	c.click("#question .main")
	c.see("Who can delete stream PAY")
	c.wantTexts(reviewedNames, s.whoCan(t, "delete", "--stream", "PAY")...)
	s.checkLook(t, s.admin, "stream-review", 900)

	c.visit("accounts/shop//review", "Subject or stream name")
	for _, tt := range []struct{ kind, target, want string }{
		{"stream", "PAYROLL", "has no stream PAYROLL"},
		{"subject", "pay salary", "is not a valid subject"},
		{"subject", "<img/src=x>", "Who can read <img/src=x>"},
	} {
		c.fill("#question [name=kind]", tt.kind)
		c.fill("#question [name=target]", tt.target)
		c.click("#question .main")
		c.see(tt.want)
	}
	c.wantMarkupAsText(reviewedNames)
	s.checkLook(t, s.admin, "review", 800)

	page, _ := s.page(t, s.bob)
	question := dict{"account": "shop", "question": dict{"verb": "read", "subject": "pay.salary"}}
	if got := inFront(t, page).try("who-can", question); got != string(bus.Forbidden) {
		t.Errorf("a member asks who can read: %s", got)
	}
}

// checkDialogsFit opens the longest dialogs. Each must be inside the window, with its buttons in view without scrolling.
func (s *companySuite) checkDialogsFit(t *testing.T) {
	longName := strings.Repeat("w", 32)
	s.addAdminWithTokens(t, longName, 10)
	manyPatterns := strings.Repeat("a.very.long.subject.of.an.application.that.has.no.spaces.in.it\n", 30)
	c := inFront(t, s.admin)
	for _, tt := range []struct {
		name, place, button, text string
		fields                    []string
	}{
		{"revoke", "people/" + longName, "#revoke", "10 credentials", nil},
		{"demote", "people/" + longName, "#edit-user", "10 credentials", []string{"role", "member"}},
		{"end-access", "people/" + longName, "#grants .acts .bad", "that the user created", nil},
		{"edit", "people/" + longName, "#grants [id^=edit-]", "After", []string{"mode", "patterns", "allow_publish", manyPatterns}},
		{"grant", "accounts/shop//access", "#grant", "After", []string{"user", longName, "mode", "patterns", "allow_publish", manyPatterns, "deny_subscribe", ">"}},
		{"onboard", "accounts/shop//access", "#onboard", "What this allows", []string{"mode", "patterns", "allow_publish", manyPatterns}},
		{"invite", "accounts/shop//access", "#invite", "What this allows", []string{"mode", "patterns", "allow_publish", manyPatterns}},
		{"token", "accounts/shop//tokens", "#new-token", "Create a login token", nil},
		{"fleet", "fleets", "#new-fleet", "May publish on", []string{"room", "ops", "topics", "some"}},
		{"member", "rooms/ops", "#add", "After", []string{"user", longName, "topics", "some", "subscribe", "a.> b.>"}},
	} {
		c.Eval("location.hash = " + quoteJS("#/"+tt.place))
		c.click(tt.button)
		c.fillDialog(tt.fields...)
		c.see(tt.text)
		if tt.name == "revoke" {
			s.checkLook(t, s.admin, "revoke-dialog", laptop.Height)
		}
		c.Eval(`document.querySelectorAll("dialog details").forEach(e => { e.open = true; })`)

		for _, screen := range []browser.Viewport{laptop, browser.Phone, {Width: 320, Height: 568}, {Width: 740, Height: 360}} {
			s.admin.SetViewport(screen)
			if problem := c.Eval(dialogProblem); problem != "" {
				t.Errorf("the dialog %s at %d×%d: %v", tt.name, screen.Width, screen.Height, problem)
			}
		}
		s.admin.SetViewport(browser.Desk)
		c.Eval(`document.querySelector("dialog[open]").close()`)
		c.wantCount("dialog.ask", 0)
	}
}

// dialogProblem is an expression that says how the open dialog fails to fit, or is empty.
const dialogProblem = `(dialog => {
	const box = dialog.getBoundingClientRect();
	if (box.top < 0 || box.left < 0 || box.bottom > innerHeight || box.right > innerWidth) return "it leaves the window";
	if (dialog.scrollWidth > dialog.clientWidth) return "it scrolls sideways";
	for (const top of [0, dialog.scrollHeight]) {
		dialog.scrollTop = top;
		if (![...dialog.querySelectorAll("form > .row .btn")].every(` + isUnderPointer + `)) return "a button is out of reach";
	}
	return "";
})(document.querySelector("dialog[open]"))`

func (s *companySuite) checkAuditorChangesNothing(t *testing.T) {
	page, _ := s.page(t, s.RegisterViaAPI(t, "audrey", bus.Auditor))
	c := inFront(t, page)
	c.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	for _, view := range [][2]string{
		{"people", "1 to 25 of 3"},
		{"people/bob", "Last refused logins"},
		{"people/dave", "credentials that this user may know"},
		{"accounts/shop//access", "grace"},
		{"accounts/stats//tokens", "job-d1"},
		{"accounts/shop//connections", "checkout"},
		{"accounts/shop/PAY/review", "you have no access to account shop yourself"},
	} {
		c.visit(view[0], view[1])
		c.wantCount("main button:not([data-copy], .sort, .pager *, #question *)", 0)
	}

	before := toJSON(dict{"user": s.showUser(t, "bob")})
	for action, about := range map[string]dict{
		"edit-user":        {"user": "bob", "role": "admin"},
		"edit-permissions": {"account": "shop", "user": "bob", "shown": "full", "permissions": dict{"mode": "subscribe-only"}},
		"grant":            {"account": "stats", "user": "bob", "permissions": dict{"mode": "full"}},
		"ungrant":          {"account": "shop", "user": "bob"},
		"invite":           {"role": "member", "accounts": []string{"shop"}, "permissions": dict{"mode": "full"}},
		"onboard":          {"account": "shop", "user": "shop-helper", "permissions": dict{"mode": "full"}},
		"suspend":          {"user": "bob"},
		"resume":           {"user": "staff-002"},
		"revoke":           {"user": "bob"},
	} {
		if got := c.try(action, about); got != string(bus.Forbidden) {
			t.Errorf("an auditor tries %s: %s", action, got)
		}
	}
	if after := toJSON(dict{"user": s.showUser(t, "bob")}); after != before {
		t.Errorf("bob was %s, and is %s", before, after)
	}
}

// checkGraphGaps draws a stream's history that lacks some minutes, and one in which the sequence number goes back.
func (s *companySuite) checkGraphGaps(t *testing.T) {
	const countLines = `Promise.all([import("/parts.js"), import("/streams.js")]).then(([parts, streams]) => {
		const history = %s.map(([minute, n]) => ({ at: new Date(minute * 60e3).toISOString(), last_seq: n }));
		const points = streams.pointsOf(history, "last_seq");
		return [points, parts.ratesOf(points)].map(p => parts.graph("", p, String).querySelector("path:not(.area)").getAttribute("d"))
			.map(path => path.includes("NaN") ? path : path.split("M").length - 1).join();
	})`
	for history, want := range map[string]string{
		"[[0, 5], [1, 6], [2, 7], [3, 8]]":           "1,1",
		"[[0, 5], [1, 6], [6, 7], [7, 8]]":           "2,2",
		"[[0, 5], [1, 6], [2, 1], [3, 2], [3.1, 3]]": "1,2",
	} {
		if got := s.admin.Eval(fmt.Sprintf(countLines, history)); got != want {
			t.Errorf("%s: the values and rates have %v lines, want %s", history, got, want)
		}
	}

	const backlogs = `import("/streams.js").then(streams => streams.largestBacklogOf([[0, false], [0, true], [7, true]]
		.map(([n, incomplete], minute) => ({ at: new Date(minute * 60e3).toISOString(), max_pending: n, incomplete }))).map(p => p[1]).join())`
	if got := s.admin.Eval(backlogs); got != "0,NaN,7" {
		t.Errorf("the backlogs of a complete and two incomplete samples are %v", got)
	}
}
