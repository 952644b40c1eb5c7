package ui

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// laptop is the smallest common screen of a laptop.
var laptop = browser.Viewport{Width: 1366, Height: 768}

// companySuite is a cluster with 300 users, of whom 50 have access to the account shop. So has the single sign-on group
// "dev", and a group whose name is markup.
type companySuite struct {
	*uiSuite
	admin *browser.Page
}

// With 300 users, an admin can invite, promote, review and offboard with only the mouse, and with only the keyboard.
func TestUIAdminTasks(t *testing.T) {
	tier.Long(t)
	s := newCompanySuite(t)
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"user list", s.checkUserList},
		{"mouse", s.checkTasksByMouse},
		{"keyboard", s.checkTasksByKeyboard},
		{"role and expiry", s.checkRoleAndExpiry},
		{"later permissions", s.checkLaterPermissions},
		{"saving early", s.checkSavingEarly},
		{"ended grant", s.checkEndedGrant},
		{"room preview", s.checkRoomPreview},
		{"invite choices", s.checkInviteChoices},
		{"account tabs", s.checkAccountTabs},
		{"stream review", s.checkStreamReview},
		{"dialogs", s.checkDialogsFit},
		{"auditor", s.checkAuditorChangesNothing},
		{"gaps in graphs", s.checkGraphGaps},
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

func newCompanySuite(t *testing.T) *companySuite {
	s := &companySuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop", "stats"}})}
	world := team.GrantWorld{World: s.World, T: t}
	world.SetUpGroups()
	settings, err := s.SDK(t, s.alice).SSO(t.Context())
	noFailure(t, err)
	settings.Groups = append(settings.Groups, bus.SSOGroup{
		Group: markup, Rooms: []bus.InvitedRoom{},
		Accounts: []bus.AccountAccess{{Account: "shop", Mode: bus.AccountSubscribeOnly}},
	})
	s.Must(change.SetSSO(t.Context(), s.Store, settings.SSOSettings))
	world.SignIn(team.NewPerson(t, "ida"), "dev")
	world.SignIn(team.NewPerson(t, "zoe"), markup)
	s.addStaff(t, 295) // with admin, alice, bob, ida and zoe

	api := s.SDK(t, s.alice)
	grant := func(account bus.AppAccount, user string, rights bus.AccountRights) {
		cluster.WaitFor(t, consoleTimeout, "a grant for "+user, func() error {
			_, err := api.GrantAccount(t.Context(), account, user, bus.GrantChange{Rights: &rights})
			return err
		})
	}
	grant("shop", "alice", bus.ReadOnlyRights())
	grant("shop", "bob", bus.AccountRights{Mode: bus.AccountFull})
	for i := range 46 {
		grant("shop", staffName(i), bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"publish:orders.>"}, Inbox: bus.PrivateInbox})
	}
	grant("stats", staffName(1), bus.ReadOnlyRights())
	s.runAs(t, s.alice, "user", "suspend", staffName(2), "--yes")
	_, err = api.PatchUser(t.Context(), staffName(3), bus.UserPatch{Expires: true, ExpiresAt: new(time.Now().Add(3 * time.Second))})
	noFailure(t, err)

	js, err := jetstream.New(s.connectToAccount(t, 1, s.bob, "checkout"), jetstream.WithDefaultTimeout(cluster.Patience))
	noFailure(t, err)
	_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "PAY", Subjects: []string{"pay.>"}, Replicas: 3})
	noFailure(t, err)
	s.admin, _ = s.page(t, s.alice)
	s.admin.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	return s
}

func staffName(i int) string { return fmt.Sprintf("staff-%03d", i) }

// addStaff registers n people, called staff-000 and so on.
func (u *uiSuite) addStaff(t *testing.T, n int) {
	t.Helper()
	u.BulkLoad(func(put team.Put) {
		for i := range n {
			p := team.NewPerson(t, staffName(i))
			put(stream.Handles, p.Name, dict{"v": 1, "user": p.Key().Hex(), "handle": p.Name})
			put(stream.Users, p.Key().Hex(), record.User{
				V: record.UserVersion, Key: p.Key(), Handle: bus.Handle(p.Name), Role: bus.Member, Status: bus.Active,
				CreatedAt: time.Now().UTC().Truncate(time.Millisecond),
			})
		}
	})
}

// taskRun is an admin's way through one task.
type taskRun struct {
	console
	inputDevice
	picture func() // of the current step
}

func (s *companySuite) checkTasksByMouse(t *testing.T) {
	s.checkTasks(t, "mouse", "carol", "dave", func(c console, p *browser.Page) inputDevice { return mouse{c, p} })
}

func (s *companySuite) checkTasksByKeyboard(t *testing.T) {
	s.checkTasks(t, "keyboard", "erin", "frank", func(c console, p *browser.Page) inputDevice { return keyboard{c, p} })
}

// checkTasks starts each task on the overview, and from there uses only the device.
func (s *companySuite) checkTasks(t *testing.T, deviceName, colleague, leaver string, newDevice func(console, *browser.Page) inputDevice) {
	tokens := s.addAdminWithTokens(t, leaver, 10)
	page, _ := s.page(t, s.alice)
	page.SetViewport(laptop)
	c := inFront(t, page)
	c.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	run := func(task string) taskRun {
		c.load("cluster", "All 3 nodes are healthy.")
		r := taskRun{c, newDevice(c, page), s.stepPictures(t, page, deviceName+"-"+task)}
		r.picture()
		return r
	}

	joined := s.inviteColleague(t, run("1-invite"), colleague)
	s.promoteForADay(t, run("2-promote"), joined)
	s.findReaders(t, run("3-review"), colleague)
	s.offboard(t, run("4-offboard"), leaver, tokens)
}

// addAdminWithTokens adds an admin who has created n tokens for machine users, and returns the IDs of the tokens.
func (s *companySuite) addAdminWithTokens(t *testing.T, name string, n int) (ids []string) {
	admin := s.RegisterViaAPI(t, name, bus.Admin)
	s.runAs(t, s.alice, "account", "grant", "stats", name, "--full")
	for i := range n {
		token := s.runAs(t, admin, "token", "create", fmt.Sprintf("job-%c%d", name[0], i), "--account", "stats", "--subscribe-only")
		id, _ := bus.LoginTokenID(strings.TrimSpace(token))
		ids = append(ids, id)
	}
	return ids
}

func (s *companySuite) inviteColleague(t *testing.T, r taskRun, name string) *team.Person {
	r.press(`#nav [href="#/people"]`)
	r.see("1 to 25 of 3")
	r.picture()
	r.press("#invite")
	r.see("Accounts that they can use")
	r.picture()
	r.write("dialog [name=handle]", name)
	r.press("dialog [name=accounts][value=shop]")
	r.picture()
	r.choose("dialog [name=mode]", "read-only")
	r.wantTexts(previewedEffect, append([]string{"What this allows"}, readOnlyEffect...)...)
	r.picture()
	r.press("dialog[open] .main")
	token := regexp.MustCompile(`ubi_\S+`).FindString(r.text("dialog .cmd code"))
	r.wantTexts("#invited dd", name, "member", "shop (read-only)", "with no expiry")
	r.picture()
	r.press("dialog[open] .row .btn")

	colleague := team.NewPerson(t, name)
	_, err := s.SDK(t, colleague).Enroll(t.Context(), token, "" /* the invite sets the username */)
	noFailure(t, err)
	if grants := s.showUser(t, name).Grants; len(grants) != 1 || grants[0].Account != "shop" || !grants[0].IsReadOnly() {
		t.Fatalf("after joining, %s has %v", name, grants)
	}
	return colleague
}

// openUser finds a user in the list, and opens their page.
func (r taskRun) openUser(name string) {
	r.t.Helper()
	r.press(`#nav [href="#/people"]`)
	r.see("active users")
	r.picture()
	r.write("#users-search", name)
	r.wantTexts("#users .grid tbody th bdi", name)
	r.picture()
	r.press("#users .grid tbody a")
	r.see("Last refused logins")
	r.picture()
}

func (s *companySuite) promoteForADay(t *testing.T, r taskRun, colleague *team.Person) {
	r.openUser(colleague.Name)
	r.press("#grants [id^=edit-]")
	r.wantTexts(previewedPeriods, "read-only", "read-only")
	r.picture()
	r.choose("dialog [name=mode]", "full")
	r.choose("dialog [name=hours]", "24")
	r.wantTexts(previewedPeriods, "read-only", "full", "read-only")
	r.see("Until tomorrow")
	r.picture()
	r.press("dialog[open] .main")
	r.see("The permissions are saved.")
	r.see("From tomorrow")
	r.picture()
	r.press("dialog[open] .row .btn")
	r.wantTexts("#grants tbody .narrow > .soft", "never") // only the promotion expires
	r.see("but changes tomorrow")
	r.picture()

	grant := s.showUser(t, colleague.Name).Grants[0]
	isForADay := grant.ExpiresAt != nil && (time.Until(*grant.ExpiresAt)-24*time.Hour).Abs() < time.Hour
	if grant.Mode != bus.AccountFull || !isForADay || grant.Afterwards == nil || !grant.Afterwards.IsReadOnly() || grant.Afterwards.ExpiresAt != nil {
		t.Errorf("the grant is %+v, and then %+v", grant, grant.Afterwards)
	}
	team.GrantWorld{World: s.World, T: t}.WaitForRights(team.KeyOfPerson(colleague), team.ShopSubjects)
}

func (s *companySuite) findReaders(t *testing.T, r taskRun, colleague string) {
	r.press(`#nav [href="#/accounts"]`)
	r.see("2 accounts")
	r.picture()
	r.press(`#accounts [href="#/accounts/shop"]`)
	r.see("Streams and buckets")
	r.picture()
	r.press(`#tabs [href$="//review"]`)
	r.see("shop has")
	r.picture()
	r.write("#question [name=target]", "pay.salary")
	r.press("#question .main")
	r.see("Who can read pay.salary")
	r.picture()

	// The colleague is promoted for a day, but can still read afterwards.
	timeLimit := fmt.Sprintf(`#review tr:has([href="#/people/%s"]) td:nth-of-type(3)`, colleague)
	r.wantTexts(timeLimit, "no expiry")
	r.see("unless they sign in again") // ida and zoe use single sign-on

	readers := s.whoCan(t, "read", "pay.salary")
	r.wantTexts(reviewedNames, readers...)
	if all := strings.Join(readers, " "); !strings.Contains(all, colleague) || !strings.Contains(all, "dev") || strings.Contains(all, "staff-") {
		t.Errorf("the readers are %s", all)
	}

	r.choose("#question [name=verb]", "write")
	r.press("#question .main")
	r.see("Who can write pay.salary")
	if got := r.text(timeLimit); !strings.HasPrefix(got, "until tomorrow") {
		t.Errorf("%s can write %s", colleague, got)
	}
	r.picture()
}

// whoCan returns the names that "unibusctl acl who-can" lists for the account shop.
func (s *companySuite) whoCan(t *testing.T, question ...string) (names []string) {
	var review struct{ Who []struct{ Name string } }
	s.readAs(t, s.alice, &review, append([]string{"acl", "who-can", "--account", "shop"}, question...)...)
	for _, holder := range review.Who {
		names = append(names, holder.Name)
	}
	return names
}

func (s *companySuite) offboard(t *testing.T, r taskRun, leaver string, tokens []string) {
	r.openUser(leaver)
	r.see("and 7 more") // applications whose tokens they know
	r.press("#revoke")
	r.see("10 credentials that this user may know stay valid")
	r.picture()
	r.press("dialog[open] .main")
	r.see("Confirmed on all nodes")
	r.wantTexts("h1", leaver+" is revoked, but may know 10 credentials that still work.")
	var owners []string
	for i := range tokens {
		owners = append(owners, fmt.Sprintf("job-%c%d", leaver[0], i))
	}
	r.wantTexts("#acts summary b", owners...)
	r.Wait(consoleTimeout, isUnderPointer+`(document.querySelector("#acts .still-valid"))`) // without scrolling
	r.picture()
	r.press("#back")
	r.wantCount("#secrets details", len(tokens))
	r.picture()
	r.press("#secrets summary")
	r.see("unibusctl token revoke ")
	r.picture()

	if status := s.showUser(t, leaver).Status; status != bus.Revoked {
		t.Errorf("%s is %s", leaver, status)
	}
	r.wantTexts("#person dt", "Status", "Former role", "Key")
	r.wantTexts("#grants tbody .plate, #grants tbody button, #acts", "ended")
	for _, id := range tokens {
		r.see(id)
	}

	// A secret leaves the list once it has been replaced.
	s.runAs(t, s.alice, "token", "revoke", tokens[0], "--yes")
	r.wantCount("#secrets details", len(tokens)-1)
}
