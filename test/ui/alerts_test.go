package ui

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestUIAlerts responds to alerts on a small laptop, and then loses the quorum.
func TestUIAlerts(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.AddRoom("alerts", f.alice, bus.RoomOptions{Durable: true})
	f.AddRoom("ops", f.alice, bus.RoomOptions{Durable: true})
	if _, err := f.OpenRoom(t, f.alice, "ops").Publish(t.Context(), "text", []byte("restart db1 with care")); err != nil {
		t.Fatal(err)
	}
	f.postAlerts(t)
	page, _ := f.page(t, f.alice)
	page.SetViewport(browser.Viewport{Width: 1366, Height: 650})
	picture := func(name string) {
		if f.pictures != "" {
			page.Screenshot(filepath.Join(f.pictures, "ui-laptop-"+name+".png"))
		}
	}
	browser.Navigate(page, "rooms/alerts")
	page.Wait(30*time.Second, firingAlertsJS+`.length === 3 && !!document.querySelector("#said .alert")`)
	picture("alerts")
	page.Wait(time.Second, `(rows => rows[0].innerText.includes("instance=db1")
		&& rows[1].innerText.includes("30 alerts pod=api-0 namespace=pay and 29 more")
		&& rows[0].querySelector("a[href^='https://wiki.example.org/disk']").innerText === "wiki.example.org")(`+firingAlertsJS+`)`)
	height, _ := page.Eval(`document.querySelector("#said").clientHeight`).(float64)
	if t.Logf("the conversation has %.0f px", height); height < 325 {
		t.Errorf("the conversation has only %.0f px of 650", height)
	}

	page.Click("#fires li:nth-child(2) .what")
	page.WaitForText(5*time.Second, "It has restarted five times.")
	picture("group")
	for _, step := range [][2]string{
		{"#fires .labels .btn", "1 acknowledged by alice"},
		{"#fires [id^=unack-]", "37 alerts firing, unacknowledged"},
		{"#fires [id^=snooze-]", "37 alerts firing, 7 unacknowledged"},
		{"#fires li .btn", "37 alerts firing, 6 unacknowledged"},
		{"#fires-all", "Snoozed by alice until"},
		{"#fires [id^=resolve-]", "Resolve 30 alerts?"},
		{"dialog[open] .main", "7 alerts firing, 6 unacknowledged"},
		{"#fires-all", "Resolved 30 alerts"},
	} {
		page.Click(step[0])
		page.WaitForText(20*time.Second, step[1])
	}

	f.Kill(2)
	f.Kill(3)
	page.WaitForText(time.Minute, "Stale since")
	browser.Navigate(page, "rooms/ops")
	page.WaitForText(30*time.Second, "restart db1 with care")
	page.WaitForText(time.Second, "these are the last known messages")
	page.WaitForText(time.Second, "Stale since")
	picture("stale")
	f.StartNode(2)
	page.Wait(2*time.Minute, `(text => text.includes("restart db1") && !/Stale since|last known/.test(text))(document.body.innerText)`)
	f.StartNode(3)
	f.WaitHealthy(time.Minute)
	f.checkOldAlertIsShown(t)
}

// checkOldAlertIsShown checks that a new page finds an alert from before the messages that it reads at its start.
func (u *uiSuite) checkOldAlertIsShown(t *testing.T) {
	room := u.OpenRoom(t, u.alice, "ops")
	if _, err := room.Publish(t.Context(), "alert", []byte("the backup of Friday failed")); err != nil {
		t.Fatal(err)
	}
	var sent []*client.PublishFuture
	for range 20_001 {
		sent = append(sent, room.PublishAsync(t.Context(), client.OutgoingMessage{Topic: "text", Data: []byte("chatter")}))
	}
	for _, one := range sent {
		if _, err := one.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	page, _ := u.page(t, u.alice)
	page.Wait(time.Minute, `document.querySelector("#fires").innerText.includes("the backup of Friday failed")`)
}

// postAlerts reports 37 alerts with 8 names to room alerts.
func (u *uiSuite) postAlerts(t *testing.T) {
	var made bus.HookCreated
	u.API(1, u.alice).Want(t, http.StatusCreated, "POST", "/v1/rooms/alerts/hooks", map[string]any{"name": "am"}).Decode(t, &made)
	const one = `{"status":"firing","labels":{%s},"annotations":{%s}}`
	all := []string{fmt.Sprintf(one, `"alertname":"DiskFull","severity":"critical","instance":"db1"`,
		`"summary":"/var is 97 % full","runbook_url":"https://wiki.example.org/disk?g0.expr=a+long+query"`)}
	for i := range 30 {
		all = append(all, fmt.Sprintf(one, fmt.Sprintf(`"alertname":"PodCrashLooping","severity":"warning","namespace":"pay","pod":"api-%d"`, i),
			`"summary":"Pod is crash looping","description":"It has restarted five times.","runbook_url":"https://wiki.example.org/crash"`))
	}
	for i := range 6 {
		all = append(all, fmt.Sprintf(one, fmt.Sprintf(`"alertname":"Notice%d","severity":"info","host":"web%[1]d"`, i), ""))
	}
	cluster.WaitFor(t, 20*time.Second, "the alerts to be stored", func() error {
		r, err := u.API(1, nil).Send(t.Context(), team.Request{
			Method: "POST", Path: "/hooks", Header: http.Header{"Authorization": {"Bearer " + made.Secret}},
			Body: []byte(`{"groupKey":"g","alerts":[` + strings.Join(all, ",") + `]}`),
		})
		if err == nil && r.Status != http.StatusOK {
			err = fmt.Errorf("%s", r)
		}
		return err
	})
}
