package hook

import (
	"fmt"
	"strings"
	"testing"
)

// storm returns a notification with n alerts of about 1 kB, and then the alerts in more.
func storm(status string, n int, more ...string) string {
	alerts := make([]string, n)
	for i := range alerts {
		alerts[i] = fmt.Sprintf(`{"status":%q,"labels":{"alertname":"Down","pod":"p%d"},"annotations":{"summary":%q},`+
			`"startsAt":"2026-12-17T10:00:00Z"}`, status, i, strings.Repeat("x", 1000))
	}
	return `{"receiver":"unibus","alerts":[` + strings.Join(append(alerts, more...), ",") + `],"groupKey":"g"}`
}

// storedAlertOf returns the message that stands for an oversized body, and the alert that a reader of the room finds in it.
func storedAlertOf(t *testing.T, body string) (*Message, Alert) {
	t.Helper()
	m := ReadOversized(strings.NewReader(body))
	if m == nil {
		t.Fatal("an oversized notification pages nobody")
	}
	data, _, header := m.Encode()
	alerts := ReadReport("t", header, data, nil).Alerts
	if len(data) > 500 || len(alerts) != 1 || alerts[0].Name != "AlertsOmitted" {
		t.Fatalf("%.600s reports %+v", data, alerts)
	}
	return m, alerts[0]
}

// Alertmanager repeats a rejected notification at every group interval. Only a new alert in it may page again.
func TestOversizedNotificationPages(t *testing.T) {
	first, firing := storedAlertOf(t, storm("firing", 3000))
	if !firing.Firing || firing.Restarts || !strings.Contains(first.Text, "3000 of 3000 alerts firing") {
		t.Errorf("%s: %+v", first.Text, firing)
	}

	const disk = `{"status":"firing","labels":{"alertname":"DiskFull"},"startsAt":"2026-12-17T10:05:00Z"}`
	second, grown := storedAlertOf(t, storm("resolved", 3000, disk))
	if !grown.Firing || grown.ID != firing.ID || !grown.Since.After(firing.Since) || second.ID == first.ID ||
		!strings.Contains(second.Text, "1 of 3001 alerts firing, most recently DiskFull") {
		t.Errorf("%s: %+v", second.Text, grown)
	}

	if _, resolved := storedAlertOf(t, storm("resolved", 3000)); resolved.Firing || resolved.ID != firing.ID {
		t.Errorf("after the storm: %+v", resolved)
	}
	if ends := Read("t", []byte(storm("firing", 1)), nil).report.Ends; len(ends) != 1 || ends[0] != firing.ID {
		t.Errorf("a notification that fits ends %q", ends)
	}
}

// An alert that is too large to decode may be firing.
func TestOversizedAlertPages(t *testing.T) {
	huge := `{"status":"resolved","labels":{"alertname":"` + strings.Repeat("x", 2*maxValueBytes) + `"}}`
	if _, alert := storedAlertOf(t, storm("resolved", 1, huge)); !alert.Firing {
		t.Errorf("%+v", alert)
	}
}

func TestOtherOversizedBodiesPageNobody(t *testing.T) {
	for _, body := range []string{"FIRING text", `{"commits":[1,2]}`, `{"alerts":[{"id":1}]}`} {
		if m := ReadOversized(strings.NewReader(body)); m != nil {
			t.Errorf("%s: %+v", body, m)
		}
	}
}
