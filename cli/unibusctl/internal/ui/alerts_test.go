package ui

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// Alerts with the same name form one group, with its start time, acknowledgements and differing labels.
func TestGroupAlertsByName(t *testing.T) {
	begin := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	var all []alerts.Alert
	for i := range 150 {
		all = append(all, alerts.Alert{
			Seq: 5, At: begin.Add(time.Hour),
			LastSeen: begin.Add(time.Duration(i) * time.Minute),
			Name:     "PodCrash", Summary: "It crashes", Severity: "Warning", Labels: map[string]string{
				"pod":   fmt.Sprint(i),
				"space": "pay",
			},
			Since: begin.Add(time.Duration(150-i) * time.Second), Links: []string{"https://wiki.example.org"},
		})
	}
	all[7].AckedBy = "bob"
	all = append(all, alerts.Alert{Seq: 6, At: begin, LastSeen: begin, Text: "db1: timeout", Name: "db1"})
	out := groupByName(all)
	if len(out) != 2 {
		t.Fatalf("%d groups", len(out))
	}
	g, other := out[0], out[1]
	if g.Count != 150 || g.Unacked != 149 || g.Rank != 1 || !slices.Equal(g.AckedBy, []string{"bob"}) ||
		g.CommonLabels != "space=pay" || g.Where != "pod=0 and 149 more" || len(g.Links) != 1 || len(g.Alerts) != maxGroupAlerts {
		t.Errorf("%+v", g)
	}
	if !g.Since.Equal(begin.Add(time.Second)) || !g.LastSeen.Equal(begin.Add(149*time.Minute)) || g.Alerts[3].Labels != "pod=3" {
		t.Errorf("since %s, heard %s, %+v", g.Since, g.LastSeen, g.Alerts[3])
	}
	if other.Rank != 0 || other.Text != "db1: timeout" || !other.Since.Equal(begin) { // unknown severity ranks as critical
		t.Errorf("%+v", other)
	}
}

// Mentions match whole words, and a notification has the sender and one truncated line.
func TestMentionsAndNotifications(t *testing.T) {
	for text, want := range map[string]bool{
		"Alice, look": true, "cc @alice.": true, "alice-2 is down": false,
		"malice": false, "": false,
	} {
		if mentions(text, "alice") != want {
			t.Errorf("%q names alice: %t", text, !want)
		}
	}
	bob := bus.UserKey{1}
	r := &room{Room: new(client.Room), members: map[bus.UserKey]bus.MemberInfo{bob: {Handle: "bob"}}}
	c := newNotification(r, client.Message{
		Sender: bob,
		Data:   []byte("alice,\n" + string(slices.Repeat([]byte("ü"), 300))),
	}, 4, false)
	if c.Sender != "bob" || len([]rune(c.Text)) != maxNotificationLength || c.Position != 4 {
		t.Errorf("%+v", c)
	}
}

// A timestamp that Go can parse but not marshal does not break the event that contains the alert.
func TestAlertWithUnmarshallableTime(t *testing.T) {
	for _, at := range []string{"2026-12-17T10:00:00+24:00", "9999-12-31T23:00:00-10:00", "0000-01-01T00:00:00+10:00"} {
		document := fmt.Appendf(nil, `{"groupKey":"g","status":"firing","alerts":[{"status":"firing","labels":{"alertname":"Down"},"startsAt":%q}]}`, at)
		found := alertsInMessage(client.Message{Topic: "alert", Time: time.Now(), Data: document})
		if line := string(encodeEvent(event{Kind: "said", Data: found})); len(found) != 1 || !strings.Contains(line, "Down") {
			t.Errorf("%s: %s", at, line)
		}
	}
}
