package ui

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// roomSuite has the pages of carol, who owns rooms but is no admin, and of bob.
type roomSuite struct {
	*uiSuite
	carol                 *team.Person
	ownerPage, memberPage *browser.Page
}

type roomCheck struct {
	name  string
	check func(s *roomSuite, t *testing.T, owner, member console)
}

// runRoomChecks runs independent checks on one cluster.
func runRoomChecks(t *testing.T, checks []roomCheck) {
	s := &roomSuite{uiSuite: newUISuite(t, cluster.Options{})}
	s.carol = s.RegisterViaAPI(t, "carol", bus.Member)
	s.ownerPage, _ = s.page(t, s.carol)
	s.memberPage, _ = s.page(t, s.bob)
	for _, c := range checks {
		t.Run(c.name, func(t *testing.T) {
			s.Browser.T = t
			c.check(s, t, console{s.ownerPage.Tab, t}, console{s.memberPage.Tab, t})
		})
	}
	s.Browser.T = t
}

// openRoom goes to a room of which the user is a member, and waits for its members and messages.
func (c console) openRoom(id string) {
	c.t.Helper()
	c.Eval("location.hash = " + quoteJS("#/rooms/"+id))
	c.wantTexts("#title h1", id)
	c.Wait(consoleTimeout, `!!document.querySelector("#about .member") && !!document.querySelector("#note:not(:empty), #said article, .undecryptable")`)
}

func (c console) say(text string) {
	c.t.Helper()
	c.fill("#write", text)
	c.click("#writing .main")
}

func (c console) closeDialog() {
	c.t.Helper()
	c.click("dialog[open] .row > :last-child")
	c.wantCount("dialog.ask", 0)
}

// wantPinned waits for a warning next to the open dialog's buttons.
func (c console) wantPinned(text string) {
	c.t.Helper()
	c.Wait(consoleTimeout, fmt.Sprintf(`!!document.querySelector("dialog[open] .pins")?.innerText.includes(%s)`, quoteJS(text)))
}

// Users get into rooms and out of them, and each page says what that means for its user.
func TestUIRoomAccess(t *testing.T) {
	tier.Long(t)
	runRoomChecks(t, []roomCheck{
		{"invitations", (*roomSuite).checkInvitations}, // first, while bob is in no room
		{"requests", (*roomSuite).checkAccessRequests},
		{"demotion and removal", (*roomSuite).checkDemotionAndRemoval},
		{"limited topics", (*roomSuite).checkLimitedMember},
		{"alerts", (*roomSuite).checkAlertOfOthers},
		{"commands", (*roomSuite).checkRoomPrompts},
	})
}

func (s *roomSuite) checkInvitations(t *testing.T, owner, member console) {
	member.see("You are in no room yet.")
	s.checkLook(t, s.memberPage, "rooms-none", 500)
	s.AddRoom("guests", s.carol, bus.RoomOptions{Durable: true})
	owner.openRoom("guests")
	invite := func() {
		owner.click("#add")
		owner.fillDialog("user", "bob")
		owner.click("dialog[open] .main")
		owner.finishDialog()
		owner.wantTexts("#invited bdi", "bob")
	}

	invite()
	member.wantCount("#accept-guests", 1)
	owner.wantTexts("#waiting", "1 invited")
	s.checkLook(t, s.ownerPage, "rooms-invited", 500)
	member.Eval(`(send => { window.fetch = (to, how) => to === "/do/accept" ? (window.fetch = send, Promise.reject(Error())) : send(to, how); })(fetch)`)
	member.click("#accept-guests")
	member.wantTexts("#list .fault p", "Unibusctl does not answer.")
	s.checkLook(t, s.memberPage, "rooms-not-accepted", 500)

	member.click("#decline-guests")
	member.see("To join later, you need a new invitation.")
	member.confirm()
	owner.wantCount("#invited", 0)

	invite()
	owner.click("#withdraw-" + s.bob.Key().NKey())
	owner.confirm()
	owner.wantCount("#invited", 0)
	member.wantCount("#accept-guests", 0)
}

func (s *roomSuite) checkAccessRequests(t *testing.T, owner, member console) {
	s.AddRoom("dev", s.carol, bus.RoomOptions{Durable: true, Retention: bus.Retention{State: true}})
	publishMany(t, s.OpenRoom(t, s.carol, "dev"), "release", "v%d", 1)
	request := func(button string, fields ...string) {
		member.click(button)
		member.fillDialog(fields...)
		member.click("dialog[open] .main")
		member.see("Your request is sent.")
		member.finishDialog()
	}

	member.visit("rooms", "Request access")
	member.click("#request")
	s.checkLook(t, s.memberPage, "rooms-request", 700)
	member.closeDialog()
	request("#request", "room", "dev", "why", markup)
	owner.visit("queues", "queues")
	owner.wantTexts("#nav .to-answer", "1?")
	owner.visit("rooms", "writer for 2h")
	owner.wantMarkupAsText("#requests")
	owner.visit("rooms/dev", "The current value")
	owner.wantTexts("#waiting", "1 access request")
	s.checkLook(t, s.ownerPage, "rooms-requests", 500)
	owner.click("#deny-dev-bob")
	owner.confirm()
	owner.wantCount("#requests, #nav .to-answer", 0)

	// An approval counts only for the request that its dialog shows.
	member.visit("rooms/dev", "You are not in this room.")
	request("#request-here", "role", "reader", "hours", "1", "why", "restore db1")
	owner.see("reader for 1h")
	owner.click("#approve-dev-bob")
	owner.see("bob becomes a reader immediately")
	s.checkLook(t, s.ownerPage, "rooms-approve", 500)
	request("#request-here", "hours", "720")
	owner.click("dialog[open] .main")
	owner.see("nothing was approved")
	owner.closeDialog()

	owner.see("writer for 30d")
	owner.click("#approve-dev-bob")
	owner.confirm()
	member.wantTexts("#inspection .payload summary", "v0")
	member.see("Publishing permanently replaces your previous value")
	owner.wantCount("#requests", 0)

	// An admin decides the requests for any room, but has no key to share.
	act(s.ownerPage, "make", dict{"room": "vault", "durable": true, "encrypted": true})
	request("#request", "room", "vault")
	adminPage, _ := s.page(t, s.alice)
	admin := console{adminPage.Tab, t}
	admin.visit("rooms", "Access requests")
	admin.click("#approve-vault-bob")
	admin.click("dialog[open] .main")
	admin.see("unibusctl room rekey vault --admit bob")
}

func (s *roomSuite) checkDemotionAndRemoval(t *testing.T, owner, member console) {
	s.AddRoom("ops", s.carol, bus.RoomOptions{Durable: true})
	s.Join("ops", s.bob, bus.Owner)
	s.runAs(t, s.bob, "hook", "create", "ops", "--name", "cron")
	owner.openRoom("ops")
	owner.say("the plan for Friday")
	member.openRoom("ops")
	member.wantCount("#said .hide, #add, #new-hook, #write", 4)
	bobsRow := "#in-" + s.bob.Key().NKey()

	owner.click("#add")
	owner.fillDialog("user", "bob")
	owner.click("dialog[open] .main")
	owner.wantTexts("dialog[open] .fault p", "The user bob is already in this room, as owner. To change that, select them in the list of members.")
	owner.closeDialog()

	owner.click(bobsRow)
	owner.fillDialog("role", "reader")
	owner.wantPinned("bob stops being an owner")
	owner.wantPinned("bob can still publish through 1 webhook")
	s.checkLook(t, s.ownerPage, "rooms-demote", 700)
	owner.click("dialog[open] .main")
	member.see("You have read-only access.")
	member.wantCount("#said .hide, #add, #new-hook, #write", 0)
	member.wantTexts(bobsRow+" small", "reader")
	s.checkLook(t, s.memberPage, "rooms-demoted", 500)
	owner.Eval(`document.querySelector("dialog[open]")?.close()`)

	owner.click(bobsRow)
	owner.fillDialog("role", "")
	owner.wantTexts("dialog[open] .main.bad", "Remove")
	owner.click("dialog[open] .main")
	member.see("You are not in this room.")
	member.wantCount("#about > *, #said article, #room-ops, #who", 0)
	s.checkLook(t, s.memberPage, "rooms-removed", 500)
	denials := func() int { return strings.Count(s.runAs(t, s.alice, "audit", "list", "--json"), `"room.show"`) }
	atRemoval := denials() // a request may have been under way
	member.load("rooms/ops", "You are not in this room.")
	cluster.Hold(t, 2*time.Second, "no further denial", func() error {
		if n := denials(); n > atRemoval {
			return fmt.Errorf("the page has caused %d more", n-atRemoval)
		}
		return nil
	})
	owner.Eval(`document.querySelector("dialog[open]")?.close()`)

	owner.click("#in-" + s.carol.Key().NKey())
	owner.wantPinned("carol is the last permanent owner")
	s.checkLook(t, s.ownerPage, "rooms-leave", 500)
	owner.closeDialog()
}

func (s *roomSuite) checkLimitedMember(t *testing.T, _, member console) {
	s.AddRoom("fleet", s.carol, bus.RoomOptions{Durable: true})
	limit := func(topics ...string) {
		args := []string{"room", "add", "fleet", "bob", "--role", "writer", "--subscribe", "alert.>"}
		for _, topic := range topics {
			args = append(args, "--publish", topic)
		}
		s.runAs(t, s.alice, args...)
	}
	limit("status.bob")
	publishMany(t, s.OpenRoom(t, s.carol, "fleet"), "alert.web", "web%d is down", 1)

	member.visit("rooms/fleet", "Your topics don't include the chat.")
	member.click("#fires .what")
	member.see("Last seen")
	member.wantCount("#write, #fires li .btn", 0)
	s.checkLook(t, s.memberPage, "rooms-limited", 600)

	limit("text", "alert.resolve")
	member.wantTexts("#writing .btn, #fires li .btn", "Resolve", "Send")
	member.click("#fires li .btn")
	member.confirm()
	member.wantCount("#fires li", 0)
}

func (s *roomSuite) checkAlertOfOthers(t *testing.T, owner, member console) {
	s.AddRoom("alerts", s.carol, bus.RoomOptions{Durable: true})
	s.Join("alerts", s.bob, bus.Writer)
	bobs := s.OpenRoom(t, s.bob, "alerts")
	_, err := bobs.Publish(t.Context(), "alert", []byte(markup))
	noFailure(t, err)
	owner.openRoom("alerts")
	member.openRoom("alerts")
	member.wantMarkupAsText("#fires")

	_, err = bobs.Publish(t.Context(), "ack.1.alice", []byte("alice has it"))
	noFailure(t, err)
	owner.wantTexts("#said .system bdi", "Acknowledged by bob, in the name of alice")
	owner.see("Acknowledged by alice (via bob)")
	s.ownerPage.SetViewport(browser.Viewport{Width: 1366, Height: 650}) // where the banner shortens its texts
	owner.Wait(consoleTimeout, `(e => e.scrollWidth <= e.clientWidth)(document.querySelector("#fires .has"))`)
	s.checkLook(t, s.ownerPage, "rooms-acknowledged", 500)

	owner.click(`[id^="group-alerts"]`)
	owner.click(`[id^="resolve-alerts"]`)
	owner.see("This stops the paging for everyone")
	owner.confirm()
	member.wantCount(`[id^="group-alerts"]`, 0)
	member.Wait(consoleTimeout, `/carol[^]*Resolved alert/.test(document.querySelector("#said article:last-of-type").innerText) && !document.title.includes("firing")`)
	s.checkLook(t, s.memberPage, "rooms-resolved", 500)
}

func (s *roomSuite) checkRoomPrompts(t *testing.T, _, _ console) {
	const noQuestion = "![y/N]"
	s.AddRoom("log", s.carol, bus.RoomOptions{Durable: true})
	s.Join("log", s.bob, bus.Owner)

	s.wantAtTerminal(t, s.carol, "room add log bob --role writer", "n", 1, "bob stops being an owner", "nothing was changed")
	s.wantAtTerminal(t, s.bob, "room leave log", "n", 1, "bob stops being an owner")
	s.wantAtTerminal(t, s.alice, "room remove log bob", "n", 1, "consumers that bob has in this room are deleted")
	s.wantPiped(t, s.carol, "room add log bob --role writer", 0, noQuestion)
	s.wantAtTerminal(t, s.alice, "room add log bob --subscribe text", "n", 1, "that read other topics are deleted")
	s.wantAtTerminal(t, s.carol, "room remove log bob", "", 0, noQuestion) // an owner can see that he has no consumers

	s.wantAtTerminal(t, s.carol, "room set log --max-messages 10", "y", 0, "deleted immediately and permanently")
	s.wantPiped(t, s.carol, "room set log --max-messages 5", 0, noQuestion)
	s.wantAtTerminal(t, s.carol, "room grant vault bob", "n", 1, "can't be taken back")
}
