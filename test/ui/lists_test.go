package ui

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// listSuite is a cluster with more users than one response of the API holds. alice owns the room ops, and ann the account
// shop, for which bob has a token.
type listSuite struct {
	*uiSuite
	ann *team.Person
}

// Lists are read only when they change, are never shown when they are old, and can be searched and paged.
func TestUILists(t *testing.T) {
	tier.Long(t)
	s := &listSuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop"}})}
	s.ann = s.RegisterViaAPI(t, "ann", bus.Member)
	s.addStaff(t, 1100)
	s.WaitHealthy(consoleTimeout)
	s.AddRoom("ops", s.alice, bus.RoomOptions{Durable: true})
	s.Join("ops", s.ann, bus.Owner)
	s.runAs(t, s.alice, "account", "grant", "shop", "bob")
	s.runAs(t, s.alice, "account", "grant", "shop", "ann", "--owner", "--yes")
	s.runAs(t, s.bob, "token", "create", "--account", "shop")
	s.runAs(t, s.alice, "invite", "create", "--uses", "5", "--handles", "web-*", "--room", "ops:writer")

	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"an admin's idle pages", s.checkIdleAdminPages},
		{"an owner's idle pages", s.checkIdleOwnerPages},
		{"changes without a write", s.checkSilentChanges},
		{"small questions", s.checkSmallQuestions},
		{"no old lists", s.checkNoOldLists},
		{"finding users", s.checkFindingUsers},
		{"long lists", s.checkLongLists},
		{"an owner's audit log", s.checkOwnerAuditNames},
		{"the audit log", s.checkAuditPaging},
	} {
		t.Run(step.name, func(t *testing.T) {
			s.Browser.T = t
			step.test(t)
		})
	}
	s.Browser.T = t
}

// openAs opens a page for the rest of the test, once it has left its first view.
func (u *uiSuite) openAs(t *testing.T, p *team.Person) (*browser.Page, console) {
	t.Helper()
	page, _ := u.page(t, p)
	c := inFront(t, page)
	c.Wait(consoleTimeout, `/^#\/(cluster|rooms\/)/.test(location.hash)`)
	return page, c
}

var requestCounter = regexp.MustCompile(`(?m)^unibus_http_requests_total\{.*route="(/v1/[^"]*)"\} (\S+)$`)

// countRequests returns how many requests all nodes have answered, by route.
func (u *uiSuite) countRequests(t *testing.T) map[string]int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), consoleTimeout)
	defer cancel()

	counts := map[string]int{}
	for _, node := range u.Nodes() {
		var metrics string
		noFailure(t, cluster.Poll(ctx, func(ctx context.Context) (err error) {
			metrics, err = u.Metrics(ctx, node, cluster.Membership)
			return err
		}))
		for _, match := range requestCounter.FindAllStringSubmatch(metrics, -1) {
			n, err := strconv.ParseFloat(match[2], 64)
			noFailure(t, err)
			counts[match[1]] += int(n)
		}
	}
	return counts
}

// requestsDuring returns the routes that were requested while run ran, and how often.
func (u *uiSuite) requestsDuring(t *testing.T, run func()) map[string]int {
	t.Helper()
	before := u.countRequests(t)
	run()
	made := u.countRequests(t)
	for route, n := range before {
		made[route] -= n
	}
	maps.DeleteFunc(made, func(_ string, n int) bool { return n == 0 })
	return made
}

// idlePage is a page, a text that shows that it has loaded, and the measurements that it may keep asking for.
type idlePage struct {
	address, text string
	checks        int // requests for the revisions, after which each section has been rebuilt
	measurements  []string
}

// wantIdle checks that each page rebuilds itself without reading a list. A checkpoint in the audit log may still follow
// the last change, so a page gets a few chances.
func (s *listSuite) wantIdle(t *testing.T, c console, pages []idlePage) {
	const revisions = "/v1/revisions"
	for _, page := range pages {
		c.visit(page.address, page.text)
		var made map[string]int
		for range 3 {
			made = s.requestsDuring(t, func() {
				want := s.countRequests(t)[revisions] + page.checks
				cluster.WaitFor(t, 2*consoleTimeout, "the page to check for changes", func() error {
					if got := s.countRequests(t)[revisions]; got < want {
						return fmt.Errorf("%d of %d checks", got, want)
					}
					return nil
				})
			})
			for _, route := range append(page.measurements, revisions, "/v1/me", "/v1/cluster") {
				delete(made, route)
			}
			if len(made) == 0 {
				break
			}
		}
		if len(made) > 0 {
			t.Errorf("the idle page %s has requested %v", page.address, made)
		}
	}
}

var accountMeasurements = []string{"/v1/app-accounts", "/v1/app-streams", "/v1/attention"}

func (s *listSuite) checkIdleAdminPages(t *testing.T) {
	_, c := s.openAs(t, s.alice)
	s.wantIdle(t, c, []idlePage{
		{"cluster", "All 3 nodes are healthy.", 3, append(accountMeasurements, "/v1/rooms/{room}/queues", "/v1/rooms/{room}/consumers")},
		{"people", " connected", 4, nil},
		{"people/bob", "Last refused logins", 2, []string{"/v1/users/{user}/diagnosis"}},
		{"accounts/shop//access", "Who has access", 2, accountMeasurements},
		{"accounts/shop//tokens", "Login tokens", 2, accountMeasurements},
		{"fleets", "web-*", 2, nil},
		{"happened", "alice granted bob", 2, nil},
		{"directory", "1 room.", 2, nil},
		{"rooms/ops", "Members", 2, []string{"/v1/rooms/{room}/presence"}},
	})
}

func (s *listSuite) checkIdleOwnerPages(t *testing.T) {
	_, c := s.openAs(t, s.ann)
	s.wantIdle(t, c, []idlePage{
		{"accounts/shop//access", "Who has access", 2, accountMeasurements},
		{"accounts/shop//audit", "created a login token", 2, accountMeasurements},
		{"people", "You are in 1 room.", 2, []string{"/v1/users/{user}/diagnosis", "/v1/me/budget"}},
	})
}

func (s *listSuite) checkSilentChanges(t *testing.T) {
	_, c := s.openAs(t, s.alice)
	const lastSeen = `#users tr:has([href="#/people/bob"]) td:last-child`
	c.visit("people", "1 to 25 of")
	c.wantTexts(lastSeen, "unknown")
	nc := s.connectToAccount(t, 2, s.bob, "checkout")
	c.wantTexts(lastSeen, "connected")
	nc.Close()
	c.wantTexts(lastSeen, "unknown")

	s.runAs(t, s.alice, "invite", "create", "--handle", "newcomer")
	c.see("newcomer")

	// The list of grants doesn't say when their users expire.
	s.runAs(t, s.alice, "account", "grant", "shop", staffName(0))
	c.visit("accounts/shop//access", staffName(0))
	s.expireSoon(t, staffName(0))
	c.wantTexts("#grants tbody th:has(.plate.bad, .plate.warn)", staffName(0)+" expired")

	c.visit("people", "1 to 25 of")
	s.expireSoon(t, staffName(1))
	c.wantTexts(`#users tr:has([href="#/people/staff-001"]) .plate`, "expired")
}

// expireSoon makes a user expire after an open page has read the change itself.
func (u *uiSuite) expireSoon(t *testing.T, user string) {
	t.Helper()
	_, err := u.SDK(t, u.alice).PatchUser(t.Context(), user, bus.UserPatch{Expires: true, ExpiresAt: new(time.Now().Add(12 * time.Second))})
	noFailure(t, err)
}

// checkSmallQuestions counts the requests for users, of which the whole list takes three.
func (s *listSuite) checkSmallQuestions(t *testing.T) {
	_, c := s.openAs(t, s.alice)
	for _, page := range [][2]string{
		{"happened", "alice granted bob"}, {"people/bob", "Last refused logins"}, {"accounts/shop//tokens", "Login tokens"}, {"fleets", "web-*"},
	} {
		if made := s.requestsDuring(t, func() { c.visit(page[0], page[1]) }); made["/v1/users"] > 1 {
			t.Errorf("the page %s has requested %v", page[0], made)
		}
	}

	search := func() {
		c.Eval(`import("/names.js").then(names => names.load()).then(() => true)`)
	}
	c.visit("search", "Finds accounts")
	search()
	if made := s.requestsDuring(t, search); made["/v1/users"] > 0 {
		t.Errorf("a second search has requested %v", made)
	}
}

// checkNoOldLists looks at each page at the moment when it opens again, before any data can have arrived.
func (s *listSuite) checkNoOldLists(t *testing.T) {
	_, c := s.openAs(t, s.alice)
	const firstLook = `new Promise(done => {
		addEventListener("hashchange", () => done(document.querySelector("main").textContent), { once: true });
		location.hash = %s;
	})`
	for _, tt := range []struct{ first, between, again, text string }{
		{"people", "directory", "people", "staff-003"},
		{"people", "people/bob", "people", "staff-003"},
		{"people/bob", "directory", "people/bob", "Cluster role"},
		{"happened", "directory", "happened", "alice granted bob"},
		{"happened", "happened", "happened/24/ann", "alice granted bob"},
		{"accounts/shop//access", "directory", "accounts/shop//access", "bob"},
		{"fleets", "directory", "fleets", "web-*"},
	} {
		c.visit(tt.first, tt.text)
		c.visit(tt.between, "")
		c.Wait(consoleTimeout, `!document.querySelector("h1").textContent.startsWith("Loading")`)
		if shown := fmt.Sprint(c.Eval(fmt.Sprintf(firstLook, quoteJS("#/"+tt.again)))); strings.Contains(shown, tt.text) {
			t.Errorf("after %s, %s opens with old data: %s", tt.between, tt.again, shown)
		}
	}

	// The overview draws whenever any of its sections arrives.
	c.visit("cluster", "All 3 nodes are healthy.")
	c.visit("directory", "1 room.")
	const earlySection = `import("/cluster.js").then(page => {
		const main = document.querySelector("main");
		page.show(main);
		page.heard({ is: "foreign-rooms", data: { rooms: 0 } }, {});
		return main.textContent;
	})`
	if shown := c.Eval(earlySection); shown != "" {
		t.Errorf("the overview opens with old data: %v", shown)
	}
}

func (s *listSuite) checkFindingUsers(t *testing.T) {
	s.runAs(t, s.alice, "user", "revoke", staffName(14), "--yes")
	page, c := s.openAs(t, s.alice)
	c.visit("people", " connected")
	c.wantCount(listedUsers, 25)
	c.wantCount(`#users [href="#/people/staff-014"]`, 0)
	s.checkLook(t, page, "users", 1500)

	page.Click("#users-search")
	page.Type("staff-014")
	c.wantTexts("#users tbody :is(th bdi, .plate)", "staff-014", "revoked")
	c.wantTexts("#filter-status option:checked", "all")
	s.checkLook(t, page, "users-revoked-found", 800)

	c.fill("#users-search", "a")
	c.fill("#filter-role", "admin")
	c.wantTexts(listedUsers, "admin", "alice")
	c.load("people?"+fmt.Sprint(c.Eval(`location.hash.split("?")[1]`)), "active users")
	c.wantTexts(listedUsers, "admin", "alice")
	c.wantTexts("#filter-role option:checked", "admin")
	c.Wait(consoleTimeout, `document.querySelector("#users-search").value === "a"`)

	// The list stays live although its address has changed, and a user's page leads back to it.
	c.fill("#users-search", "")
	s.runAs(t, s.alice, "user", "set", staffName(20), "--role", "admin", "--yes")
	c.wantTexts(listedUsers, "admin", "alice", "staff-020")
	c.click(`#users [href="#/people/staff-020"]`)
	c.click("#person .back")
	c.wantTexts(listedUsers, "admin", "alice", "staff-020")

	c.Eval(`location.hash = "#/people?status=nonsense&group=" + encodeURIComponent(` + quoteJS(markup) + ")")
	c.see("No user matches these filters.")
	c.wantMarkupAsText("#filter-group option")
}

func (s *listSuite) checkLongLists(t *testing.T) {
	api := s.SDK(t, s.alice)
	for i := range 30 {
		_, err := api.CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Handle: bus.Handle(fmt.Sprintf("guest-%02d", i))})
		noFailure(t, err)
	}

	page, c := s.openAs(t, s.alice)
	c.visit("people", "guest-29")
	c.wantCount("#open-invites tbody tr", 25)
	c.fill("#open-invites-search", "guest-00")
	c.wantCount("#open-invites tbody tr", 1)

	page.Click("#users-next")
	page.Press("Enter")
	c.see("51 to 75 of")

	s.AddRoom("crowd", s.alice, bus.RoomOptions{})
	s.AddUsers(70, "member", "crowd")
	c.load("rooms/crowd", "and 21 more")
	c.wantCount("#about .member", 50)
	s.checkLook(t, page, "many-members", 900)
	c.click("#more-member")
	c.wantCount("#about .member", 71)
	c.fill("#find-member", "alice")
	c.wantCount("#about .member", 1)

	own, c := s.openAs(t, s.ann)
	c.visit("people", "You are in 1 room.")
	s.checkLook(t, own, "own-access", 900)
}

// During an upgrade, the pages stay current with nodes that can't say what has changed, and know no filter by key.
func TestUIListsWithOldNodes(t *testing.T) {
	tier.Long(t)
	u := newUISuite(t, cluster.Options{Bin: cluster.Released(t, cluster.Release12b)})
	u.Bin = cluster.Binaries(t)
	_, c := u.openAs(t, u.alice)

	c.visit("people", "3 active users")
	u.RegisterViaAPI(t, "carol", bus.Member)
	c.see("4 active users")

	c.visit("happened/all/carol///change", "admin registered carol")
	u.MustAdminRequest(t, "POST", "/v1/users/carol/suspend", nil)
	c.wantTexts(shownEvents, "admin suspended carol", "admin registered carol")
	c.click("#kind-access")
	c.wantTexts("h1, "+shownEvents, "Access changes", "admin suspended carol", "admin registered carol")
}
