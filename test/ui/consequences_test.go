package ui

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The account pages show consequences where the user can see them, and state only what is known.
func TestUIAccountPagesDontMislead(t *testing.T) {
	tier.Long(t)
	s := &shopSuite{uiSuite: newUISuite(t, cluster.Options{Accounts: []string{"shop"}})}
	s.runAs(t, s.alice, "account", "grant", "shop", "bob")
	var err error
	s.js, err = jetstream.New(s.connectToAccount(t, 1, s.bob, "checkout"), jetstream.WithDefaultTimeout(cluster.Patience))
	noFailure(t, err)
	for name, subjects := range map[string]string{"ORDERS": "orders.>", "JOBS": "jobs.>"} {
		_, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{subjects}})
		noFailure(t, err)
	}
	s.adminPage, _ = s.page(t, s.alice)
	s.adminPage.Wait(consoleTimeout, `location.hash === "#/cluster"`)
	s.ownPage, _ = s.page(t, s.bob)

	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"onboarding warnings", s.checkOnboardingWarnings},
		{"temporary narrowing", s.checkTemporaryNarrowing},
		{"a consumer's link", s.checkConsumerLink},
		{"review without a grant", s.checkReviewWithoutGrant},
		{"exact values", s.checkExactValues},
	} {
		t.Run(step.name, func(t *testing.T) {
			s.Browser.T = t
			s.adminPage.Eval(`document.querySelector("dialog[open]")?.close()`)
			step.test(t)
		})
	}
	s.Browser.T = t
}

// wantInView waits until an element with the text matches css, and is visible without scrolling.
func (c console) wantInView(css, text string) {
	c.t.Helper()
	c.Wait(consoleTimeout, fmt.Sprintf(`[...document.querySelectorAll(%s)].some(e => {
		const box = e.getBoundingClientRect();
		return e.textContent.includes(%s) && e.contains(document.elementFromPoint(box.left + box.width / 2, box.top + box.height / 2));
	})`, quoteJS(css), quoteJS(text)))
}

func (s *shopSuite) checkOnboardingWarnings(t *testing.T) {
	c := inFront(t, s.adminPage)
	s.adminPage.SetViewport(browser.Viewport{Width: 1280, Height: 800})
	c.visit("accounts/shop//access", "Who has access")
	c.click("#onboard")
	c.wantTexts("dialog [name=hours] option", "in a day", "in 90 days", "in a year", "never")
	c.fillDialog("user", "intake", "mode", "patterns", "presets", "publish:orders.>", "allow_subscribe", "_INBOX.>")
	c.wantInView(pinnedWarnings, "can read everybody's replies")
	c.wantInView("dialog .field", "Token expires")

	c.fillDialog("presets", "publish:ORDERS\nconsume:NOPE/x", "allow_subscribe", "")
	c.wantInView(pinnedWarnings, "publish:ORDERS allows only the subject ORDERS")
	c.wantInView(pinnedWarnings, "consume:NOPE/x needs the stream NOPE, which doesn't exist in account shop")
	s.checkLook(t, s.adminPage, "onboard-warnings", 800)

	c.fillDialog("presets", "publish:orders.>")
	c.wantCount(pinnedWarnings, 0)
	c.click("dialog[open] .main")
	c.finishDialog()
	c.visit("accounts/shop//tokens", "Login tokens")
	c.wantTexts("#tokens tbody td:nth-child(2)", "onboarding")
}

func (s *shopSuite) checkTemporaryNarrowing(t *testing.T) {
	c := inFront(t, s.adminPage)
	c.visit("accounts/shop//access", "Who has access")
	c.click("#edit-" + s.bob.Key().NKey() + "-shop")
	c.fillDialog("hours", "date")
	c.wantTexts("#permissions-preview:not([aria-busy])", "Enter a date and time to see the result.")
	for _, mode := range []string{"read-only", "full"} {
		c.fillDialog("mode", mode, "hours", "1")
		c.wantTexts(previewedPeriods, "full", mode, "no access")
		c.wantInView(pinnedWarnings, "the current access doesn't return afterwards")
	}
	s.checkLook(t, s.adminPage, "narrowing", 800)
}

func (s *shopSuite) checkConsumerLink(t *testing.T) {
	const last = "z<b&%41" // it comes after a whole page of others
	_, err := s.js.Publish(t.Context(), "jobs.a", nil)
	noFailure(t, err)
	for n := range 30 {
		_, err := s.js.CreateConsumer(t.Context(), "JOBS", jetstream.ConsumerConfig{Durable: fmt.Sprintf("a-%02d", n)})
		noFailure(t, err)
	}
	_, err = s.js.CreateConsumer(t.Context(), "JOBS", jetstream.ConsumerConfig{Durable: last, FilterSubject: "jobs.none"})
	noFailure(t, err)

	c := inFront(t, s.adminPage)
	c.visit("accounts/shop", "1 to 25 of 31")
	c.fill("#account-consumers-search", "z<")
	c.wantTexts("#account-consumers tbody a", "JOBS/"+last)
	c.click("#account-consumers tbody a")
	c.see("Backlog of " + last)
	c.wantTexts("#unacked :is(h2, button)", "Details of "+last, "Give me read-only access for an hour")
	c.visit("accounts/shop/JOBS/consumers/gone", "Consumer gone was not found.")
	c.wantCount("#unacked h2, #consumer-graphs h2", 0)
}

func (s *shopSuite) checkReviewWithoutGrant(t *testing.T) {
	c := inFront(t, s.adminPage)
	c.visit("accounts/shop//review", "Subject or stream name")
	c.fill("#question [name=verb]", "delete")
	c.fill("#question [name=target]", "orders.new")
	c.click("#question .main")
	const bobsAnswer = `#review tr:has([href="#/people/bob"]) td:is(:nth-of-type(2), .text)`
	c.wantTexts(bobsAnswer, "possibly", "deleting a stream")
	c.Wait(consoleTimeout, `!/JOBS|ORDERS/.test(document.querySelector("#review").textContent)`)
	s.checkLook(t, s.adminPage, "review-without-grant", 700)

	c.click("#grant-me")
	c.confirm()
	c.wantTexts(bobsAnswer, "yes", "deleting stream ORDERS")
	c.wantCount("#grant-me", 0)

	// The button of an outdated page doesn't cut short the access that the admin has got since.
	if got := c.try("grant-me", dict{"account": "shop"}); got != string(bus.Conflict) {
		t.Errorf("with a grant: %s", got)
	}
}

func (s *shopSuite) checkExactValues(t *testing.T) {
	downloads := t.TempDir()
	s.ownPage.SetDownloadDir(downloads)
	c := inFront(t, s.ownPage)
	c.Eval(`navigator.clipboard.writeText = async text => { window.copied = text; }; true`)
	c.visit("accounts/shop/ORDERS/messages", "It is empty.")

	for _, tt := range []struct {
		data    []byte
		mayCopy bool
	}{
		{[]byte("\ufeffa\u200bb\u2028c\r\nd\r"), true},
		{[]byte(`{"a":[1, 2],"b":1.10}`), true},
		{bytes.Repeat([]byte("long\r\n"), 50_000), false},
		{bytes.Repeat([]byte{0, 0xff}, 1000), false},
	} {
		ack, err := s.js.Publish(t.Context(), "orders.new", tt.data)
		noFailure(t, err)
		c.filterStored("")
		message := fmt.Sprintf("#stored-shop-ORDERS-%d ", ack.Sequence)
		c.click(message + "summary")
		if tt.mayCopy {
			c.click(message + ".fixed > button")
			c.Wait(consoleTimeout, "window.copied === "+quoteJS(string(tt.data)))
		} else {
			c.wantCount(message+".fixed > button", 0)
		}

		c.click(message + ".download")
		cluster.WaitFor(t, consoleTimeout, "the download", func() error {
			saved, err := os.ReadFile(filepath.Join(downloads, fmt.Sprintf("ORDERS-%d.bin", ack.Sequence)))
			if err == nil && !bytes.Equal(saved, tt.data) {
				return fmt.Errorf("got %.40q, want %.40q", saved, tt.data)
			}
			return err
		})
	}
	c.see("which are shown differently here. Copy keeps them.")
	s.checkLook(t, s.ownPage, "exact-values", 1700)

	orders, err := s.js.Stream(t.Context(), "ORDERS")
	noFailure(t, err)
	noFailure(t, orders.DeleteMsg(t.Context(), 1))
	c.click("#stored-shop-ORDERS-1 .download")
	c.see("Message 1 has been removed or replaced")
}
