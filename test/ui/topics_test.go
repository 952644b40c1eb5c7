package ui

import (
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// An owner limits a member in the web UI, and lifts the limit. Meanwhile the member's page shows only their topics.
func TestUITopics(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.AddRoom("fleet", f.alice, bus.RoomOptions{Durable: true})
	f.Join("fleet", f.bob, bus.Writer)
	room := f.OpenRoom(t, f.alice, "fleet")
	for topic, text := range map[string]string{"cmd.bob.run": "for bob", "cmd.eve.run": "for eve"} {
		if _, err := room.Publish(t.Context(), topic, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	owner, _ := f.page(t, f.alice)
	browser.Navigate(owner, "rooms/fleet")
	button := "#in-" + f.bob.Key().NKey()
	choose := func(which string) {
		owner.Wait(30*time.Second, `!!document.querySelector("`+button+`")`)
		owner.Click(button)
		owner.Eval(`(s => { s.value = "` + which + `"; s.dispatchEvent(new Event("change")); })(document.querySelector("dialog [name=topics]"))`)
	}
	const isLimited = `document.querySelector("#about").innerText.includes("some topics")`

	choose("some")
	owner.Click("dialog [name=subscribe]")
	owner.Type("cmd.{handle}.> cmd.all.>")
	if f.pictures != "" {
		owner.Screenshot(filepath.Join(f.pictures, "ui-topics.png"))
	}
	owner.Click("dialog .main")
	owner.Wait(30*time.Second, `!document.querySelector("dialog[open]") && `+isLimited)

	member, _ := f.page(t, f.bob)
	browser.Navigate(member, "rooms/fleet")
	member.WaitForText(30*time.Second, "You may read cmd.{handle}.>, cmd.all.> and publish nothing.")
	member.Wait(30*time.Second, `(text => text.includes("for bob") && !text.includes("for eve"))(document.querySelector("#said").innerText)`)

	choose("all")
	owner.Click("dialog .main")
	owner.Wait(30*time.Second, `!document.querySelector("dialog[open]") && !`+isLimited)
}
