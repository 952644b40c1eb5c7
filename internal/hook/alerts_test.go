package hook

import (
	"reflect"
	"testing"
	"time"
)

// Each program that reports problems says which of them are over.
func TestAlerts(t *testing.T) {
	for name, c := range map[string]struct {
		text, document string
		want           []Alert
	}{
		"Alertmanager": {
			"", firingPayload,
			[]Alert{
				{ID: "DiskFull (instance=db2)", Says: "DiskFull (instance=db2)", Firing: false},
				{
					ID:   "DiskFull (instance=db1, severity=page)",
					Says: "DiskFull: /var is 97 % full (instance=db1, severity=page)", Firing: true,
				},
			},
		},
		"Grafana by its template": {
			"FIRING Disk: 9 [ value=97 ]",
			`{"groupKey":"x","version":"1","alerts":[{"status":"firing","labels":{"alertname":"Disk: a"},"annotations":{"summary":"9"},"valueString":"[ value=97 ]"}]}`,
			[]Alert{{ID: "Disk: a", Says: "Disk: a: 9", Firing: true}},
		},
		"a document that was too long": {
			"FIRING Disk: 97 % (instance=db1), since 2027-01-01 00:00:00 UTC\nRESOLVED CPU, since 2027-01-01 00:00:00 UTC, no longer reported since 2027-01-01 00:01:00 UTC\nand 40 more\n[cut: x]", "",
			[]Alert{{ID: "Disk (instance=db1)", Says: "Disk: 97 % (instance=db1)", Firing: true}, {ID: "CPU", Says: "CPU", Firing: false}},
		},
		"Uptime Kuma": {"[db1] down", `{"heartbeat":{"monitorID":3,"status":0,"msg":"timeout"},"monitor":{"id":3,"name":"db1"},"msg":"[db1] down"}`, []Alert{{ID: "monitor 3", Says: "db1: timeout", Firing: true}}},
		"it is up": {
			"", `{"heartbeat":{"status":1,"msg":"200 - OK"},"monitor":{"id":3,"name":"db1"}}`,
			[]Alert{{ID: "monitor 3", Says: "db1: 200 - OK", Firing: false}},
		},
		"a test of it":  {"test", `{"heartbeat":null,"monitor":null,"msg":"test"}`, nil},
		"GitHub":        {"", `{"action":"created","alert":{"state":"open","html_url":"https://x/9","security_advisory":{"summary":"remote code"}}}`, []Alert{{ID: "https://x/9", Says: "remote code https://x/9", Firing: true}}},
		"it is fixed":   {"", `{"action":"fixed","alert":{"state":"fixed","html_url":"https://x/9","rule":{"description":"injection"}}}`, []Alert{{ID: "https://x/9", Says: "injection https://x/9", Firing: false}}},
		"a build":       {"ops: CI on main: failure", `{"action":"completed","workflow_run":{"conclusion":"failure"}}`, nil},
		"a text":        {"backup of db1: 42 GB", "", nil},
		"another alert": {"FIRING", `{"alert":"x"}`, nil},
	} {
		got := Alerts([]byte(c.text), []byte(c.document))
		for i := range got {
			got[i].About = About{}
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// A line says the same about an alert as the document from which it was made.
func TestAlertDetailsSurviveTextForm(t *testing.T) {
	document := `{"groupKey":"x","alerts":[{"status":"resolved","labels":{"alertname":"DiskFull","severity":"critical","path":"/a=b, c","pod":"x (old)"},` +
		`"annotations":{"summary":"97 % of (a)","runbook_url":"https://wiki.example.org/disk"},"startsAt":"2027-01-01T00:00:00Z","endsAt":"2027-01-01T00:05:00Z","generatorURL":"https://prom.example.org/graph"}]}`
	begin := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	want := About{
		Name: "DiskFull", Summary: "97 % of (a)", Severity: "critical",
		Labels: map[string]string{"severity": "critical", "path": "/a=b, c", "pod": "x (old)"},
		Since:  begin, Until: begin.Add(5 * time.Minute), Links: []string{"https://wiki.example.org/disk", "https://prom.example.org/graph"},
	}
	if got := Alerts(nil, []byte(document)); len(got) != 1 || !reflect.DeepEqual(got[0].About, want) {
		t.Errorf("the document: %+v", got)
	}
	want.Summary, want.Links = "97 % of (a) https://wiki.example.org/disk", nil
	text := Read("am", []byte(document), nil).Text
	if got := Alerts([]byte(text), nil); len(got) != 1 || !reflect.DeepEqual(got[0].About, want) {
		t.Errorf("%s: %+v", text, got)
	}
}
