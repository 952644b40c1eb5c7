package ui

import (
	"context"
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The web UI shows an owner who is connected, lists people before machines, and says so when a node is silent.
func TestUIPresence(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.AddRoom("fleet", f.alice, bus.RoomOptions{})
	f.Join("fleet", f.bob, bus.Writer)
	f.Join("fleet", f.AddUser("zoe"), bus.Reader)
	for i, host := range f.AddUsers(30, "app", "fleet") {
		f.MustSetUp("mark "+host.Name, func(ctx context.Context) error {
			_, err := f.Store.PatchUser(ctx, host.Key(), bus.UserPatch{Machine: new(true)})
			return err
		})
		if nc := f.ConnectNATS(t, 1, host); i == 27 {
			nc.Close()
		}
	}
	owner, _ := f.page(t, f.alice)
	writer, _ := f.page(t, f.bob)
	wantTexts := func(selector, want string) {
		t.Helper()
		owner.Wait(time.Minute, fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.textContent).join("|") === %q`, selector, want))
	}
	browser.Navigate(owner, "rooms/fleet")
	wantTexts("#machines h2", "Machines: 29 of 30 connected")
	wantTexts("#about > ul:first-of-type :is(bdi, .presence)", "alice|connected|bob|connected|zoe|not seen")
	wantTexts("#machines li:first-child bdi, #machines > p", "app-27|and 20 more")
	f.screenshot(owner, "presence", 800)
	owner.Click("#find-machine")
	owner.Type("p-29")
	wantTexts("#machines bdi", "app-29")

	browser.Navigate(writer, "rooms/fleet")
	writer.WaitForText(time.Minute, "Machines: 30")
	if n := writer.Eval(`document.querySelectorAll(".presence").length`); n != 0.0 {
		t.Errorf("a writer sees the presence of %v members", n)
	}

	browser.Navigate(owner, "people")
	owner.WaitForText(time.Minute, "30 machines, 29 connected")
	wantTexts("#users tbody tr:nth-child(-n+5) bdi", "admin|alice|bob|zoe|app-0")
	f.screenshot(owner, "machines", 800)

	f.Kill(3)
	browser.Navigate(owner, "rooms/fleet")
	owner.WaitForText(2*time.Minute, "n3 did not respond")
	wantTexts("#about > ul:first-of-type li:last-child .presence", "unknown")
	f.screenshot(owner, "presence-unknown", 800)
}
