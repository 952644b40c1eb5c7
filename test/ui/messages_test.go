package ui

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A room can be read by topic, with headers and formatted JSON, and a state room is a table of its values.
func TestUIMessagesByTopic(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.AddRoom("orders", f.alice, bus.RoomOptions{Durable: true})
	f.AddRoom("live", f.alice, bus.RoomOptions{})
	f.AddRoom("config", f.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{State: true}})
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	const topics = "#inspection tbody th"
	publish := func(topic, payload, outcome string) {
		t.Helper()
		c.fill("#publisher [name=topic]", topic)
		c.fill("#publisher [name=payload]", payload)
		c.click("#publisher .main")
		c.see(outcome)
	}

	c.visit("rooms/orders", "No messages yet.")
	c.click("#view")
	c.see("No message.")
	orders := f.OpenRoom(t, f.alice, "orders")
	_, err := orders.PublishAsync(t.Context(), sdk.OutgoingMessage{
		Topic: "order.created", Data: []byte(`{"id":4711,"items":[{"sku":"a, \"b\"","n":2}],"notes":{}}`),
		Header: nats.Header{"Content-Type": {"application/json"}, "Unibus-Note": {markup}},
	}).Wait(t.Context())
	noFailure(t, err)
	publish("invoice.sent", markup, "Stored as message 2, on invoice.sent.")
	publish("no topic", "x", "is refused")
	publish("order.paid", `{"id":4711}`, "Stored as message 3")
	c.wantTexts(topics, "order.paid", "invoice.sent", "order.created")
	c.wantMarkupAsText(".payload summary")
	c.click("#payload-orders-1 summary")
	c.wantTexts(".payload pre", `{ "id": 4711, "items": [ { "sku": "a, \"b\"", "n": 2 } ], "notes": {} }`)
	c.wantMarkupAsText(".headers")
	f.checkLook(t, page, "messages", 760)

	c.fill("#topic-filter", "order.*")
	c.click("#inspector form .btn")
	c.wantTexts(topics, "order.paid", "order.created")
	c.click("#pause-messages")
	publishMany(t, orders, "order.shipped", "%d", 150)
	cluster.Hold(t, 3*time.Second, "the pause", func() error {
		if n := c.Eval(fmt.Sprintf("document.querySelectorAll(%q).length", topics)); n != 2.0 {
			return fmt.Errorf("%v messages", n)
		}
		return nil
	})
	c.click("#pause-messages")
	c.see("The newest 100 with this topic.")
	c.visit("rooms/orders/topics/a..b", "Invalid topic filter")
	c.click("#view")
	c.Wait(consoleTimeout, `!!document.querySelector("#said article") && !!document.querySelector("#write")`)

	// Nothing checks what a NATS client sends to a plain room.
	c.visit("rooms/live/topics", "The room stores nothing.")
	raw := &nats.Msg{Subject: protocol.RoomSubject("live", f.alice.Key(), "<b>x</b>"), Header: nats.Header{"X-Note": {markup}}, Data: []byte{0xff, 0}}
	noFailure(t, f.ConnectNATS(t, 1, f.alice).PublishMsg(raw))
	c.wantTexts(topics+", .payload summary", "-b-x--b-", "2 B of binary data")
	c.click(".payload summary")
	c.wantMarkupAsText(".headers")

	c.visit("rooms/config", "No topic has a value.")
	for i, value := range [][2]string{{"web.release", "v1"}, {"db.primary", "db1"}, {"web.release", "v2"}, {"web.replicas", "12"}} {
		publish(value[0], value[1], fmt.Sprint("Stored as message ", i+1))
	}
	c.wantTexts(topics+", .payload summary", "db.primary", "db1", "web.release", "v2", "web.replicas", "12")
	if last := strings.TrimSpace(f.runAs(t, f.alice, "room", "last", "config", "web.release", "--raw")); last != "v2" {
		t.Errorf("the command has %q", last)
	}
	f.checkLook(t, page, "state", 560)
	_, err = f.SDK(t, f.alice).DeleteValue(t.Context(), "config", "web.release")
	noFailure(t, err)
	c.wantTexts(topics, "db.primary", "web.replicas")
}

// The nodes count each message of a user once, and nothing of unibus or of a worker that waits. So an idle cluster has the rate 0.
func TestUIRates(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Accounts: []string{"shop"}})
	f.AddRoom("orders", f.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	f.AddRoom("live", f.alice, bus.RoomOptions{})
	f.runAs(t, f.alice, "account", "grant", "shop", "bob")
	orders := f.OpenRoom(t, f.alice, "orders")
	startWorker(t, createQueue(t, orders, "pack"), 1, func(*sdk.Job) string { return "" })
	shop := f.connectToAccount(t, 1, f.bob, "bob's")
	_, err := f.connectToAccount(t, 2, f.bob, "listener").Subscribe("sale", func(*nats.Msg) {}) // so that messages pass a route
	noFailure(t, err)
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	c.visit("cluster", "Messages per second")
	c.wantTexts("#rates tbody tr", "all plain rooms0", "all durable rooms0", "all accounts0")
	c.see("now 0, at most 0")

	counted := func() string {
		return fmt.Sprint(f.Metric(cluster.Membership, `unibus_room_messages_total{kind="plain"}`),
			f.Metric(cluster.Membership, `unibus_room_messages_total{kind="durable"}`),
			f.Metric(cluster.Membership, `unibus_app_account_messages_total{app_account="shop"}`))
	}
	wantCounted := func(want string) func() error {
		return func() error {
			if got := counted(); got != want {
				return fmt.Errorf("plain, durable and account: %s, want %s", got, want)
			}
			return nil
		}
	}
	cluster.Hold(t, 25*time.Second, "an idle cluster", wantCounted("0 0 0"))

	publishMany(t, orders, "pack", "%d", 200)
	for node := range 2 { // programs that have ended before anybody counts
		nc := f.ConnectNATS(t, node+1, f.alice)
		for range 150 {
			noFailure(t, nc.Publish(protocol.RoomSubject("live", f.alice.Key(), "tick"), nil))
		}
		for range 60 { // the recorder of any node stores these
			noFailure(t, nc.Publish(protocol.RoomSubject("orders", f.alice.Key(), "note"), nil))
		}
		noFailure(t, nc.Flush())
		nc.Close()
	}
	for range 500 {
		noFailure(t, shop.Publish("sale", nil))
	}
	c.see("account shop")
	f.screenshot(page, "rates", 1000)
	cluster.WaitFor(t, consoleTimeout, "the counts", wantCounted("300 320 500"))
	c.wantTexts("#rates tbody tr", "all plain rooms0", "all durable rooms0", "all accounts0")
	cluster.Hold(t, time.Second, "the counts", wantCounted("300 320 500"))
	c.Wait(consoleTimeout, `/now 0, at most [1-9]/.test(document.body.innerText) && /the last \d+[sm]/.test(document.querySelector(".axis").innerText)`)

	// The page shows a rate that the command line has shown. It may do so some seconds later.
	printed := map[string]bool{}
	cluster.WaitFor(t, 2*consoleTimeout, "the rate of the command line", func() error {
		for range 200 { // rates from 10 on are whole numbers
			noFailure(t, shop.Publish("sale", nil))
		}
		var status struct{ Cluster bus.Cluster }
		f.readAs(t, f.alice, &status, "cluster", "status")
		var rate float64
		for _, n := range status.Cluster.Nodes {
			if n.Rates != nil && len(n.Rates.Accounts) > 0 {
				rate += n.Rates.Accounts[0].PerSecond
			}
		}
		printed[fmt.Sprintf("account shop%.0f", rate)] = true
		shown := fmt.Sprint(c.Eval(`document.querySelector("#rates tbody tr:last-child").textContent.replace(",", "")`))
		if !printed[shown] {
			return fmt.Errorf("the page has %q, and the command had %v", shown, printed)
		}
		return nil
	})
}
