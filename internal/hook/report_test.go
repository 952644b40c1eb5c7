package hook

import (
	"crypto/sha256"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// storeAndRead returns what a reader gets from the message that is stored for a body.
func storeAndRead(t *testing.T, topic, body string, template *Template) Report {
	t.Helper()
	data, original, header := Read(topic, []byte(body), template).Encode()
	if err := bus.CheckHeaders(map[string][]string{AlertsHeader: {header}}); err != nil {
		t.Fatalf("%d bytes, %v", len(data), err)
	}
	text, document := bus.SplitOriginal(strconv.Itoa(original), data)
	return ReadReport(topic, header, text, document)
}

func stormPayload(n int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf(`{"status":"firing","labels":{"alertname":"Down","k8s.pod.name":"%x"},"annotations":{"summary":"down",`+
			`"description":"%s"},"startsAt":"2027-01-01T00:00:00Z"}`, sha256.Sum256([]byte{byte(i), byte(i >> 8)}), strings.Repeat("x", 900))
	}
	return `{"receiver":"unibus","status":"firing","alerts":[` + strings.Join(all, ",") + `],"groupKey":"g"}`
}

// An alert keeps its description, labels, links and severity, whatever the text of its message says.
func TestReportKeepsDetails(t *testing.T) {
	body := `{"groupKey":"g","alerts":[{"status":"firing","labels":{"alertname":"Crash","k8s.pod.name":"api-1","severity":"warning"},` +
		`"annotations":{"summary":"It crashes","description":"Five restarts\nin ten minutes","runbook_url":"https://wiki.example.org/crash"},` +
		`"startsAt":"2027-01-01T00:00:00Z","generatorURL":"https://prom.example.org/graph"}]}`
	want := About{
		Name: "Crash", Summary: "It crashes", Description: "Five restarts in ten minutes", Severity: "warning",
		Labels: map[string]string{"k8s.pod.name": "api-1", "severity": "warning"}, Since: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC),
		Links: []string{"https://wiki.example.org/crash", "https://prom.example.org/graph"},
	}
	r := storeAndRead(t, "am", body, mustParse(t, "RESOLVED everything"))
	if len(r.Alerts) != 1 || !r.Alerts[0].Firing || !reflect.DeepEqual(r.Alerts[0].About, want) || !r.Reminds {
		t.Errorf("%+v", r)
	}
}

// However large a document is, it is stored whole, and each of its alerts is read.
func TestLargeDocumentsKeepTheirAlerts(t *testing.T) {
	for _, n := range []int{10, 100, 1500} {
		body := stormPayload(n)
		if data, at, _ := Read("am", []byte(body), nil).Encode(); string(data[at:]) != body {
			t.Errorf("%d alerts: %d of %d bytes are stored", n, len(data)-at, len(body))
		}

		ids := map[string]bool{}
		for _, a := range storeAndRead(t, "am", body, nil).Alerts {
			ids[a.ID] = true
		}
		if len(ids) != n {
			t.Errorf("%d of %d alerts are read", len(ids), n)
		}
	}
}

// Earlier releases stored a packed report in place of a document that was too large.
func TestPackedReportOfAnEarlierReleaseIsRead(t *testing.T) {
	document := `{"unibus_alerts":"H4sIAAAAAAACA6tWSsxJLSopVrKKrlbKTFGyUnLJLM5W0lEqSa0oQfDyEnNTYbza2FoApO8YnzYAAAA="}`
	r := ReadReport("am", "packed", []byte("FIRING Di\n[cut: this is the beginning of 900000 bytes]"), []byte(document))
	if len(r.Alerts) != 1 || r.Alerts[0].Name != "Disk" || !r.Alerts[0].Firing {
		t.Errorf("%+v", r)
	}
}

// A document that is cut anywhere after the beginning of its alerts still has a firing one.
func TestCutDocumentsPage(t *testing.T) {
	body := strings.ReplaceAll(stormPayload(2), strings.Repeat("x", 900), "")
	for end := strings.Index(body, "[") + 1; end < len(body); end++ {
		m := Read("am", []byte(truncationNote+body[:end]), nil)
		all, fromText := m.report.Alerts, Alerts([]byte(m.Text), nil)
		if want := strings.Count(body[:end], `Z"}`) + 1; len(all) != want || len(fromText) != want || all[want-1].Name != omittedAlertName {
			t.Fatalf("%s: %+v", body[:end], all)
		}
	}
}

func TestSloppyDocumentsPage(t *testing.T) {
	start := time.Date(2027, 1, 1, 10, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		from, to, want string
		since          time.Time
	}{
		"the offset of date":    {"10:00:00Z", "10:00:00+0000", "Disk", start},
		"another zone":          {"T10:00:00Z", " 12:00:00+02", "Disk", start},
		"Unix time":             {`"2027-01-01T10:00:00Z"`, "1798797600", "Disk", start},
		"no time":               {"2027-01-01T10:00:00Z", "yesterday", "Disk", time.Time{}},
		"a number as a string":  {`"truncatedAlerts":0`, `"truncatedAlerts":"0"`, "Disk", start},
		"a number as a label":   {`"db1"`, "7", "Disk", start},
		"an unknown status":     {`"firing"`, `"Alerting"`, "Disk", start},
		"no group key":          {`"groupKey":"g",`, "", "Disk", start},
		"an alert is no object": {`}]`, `},"CPU"]`, "Disk " + omittedAlertName, start},
		"a quote in a label":    {`"db1"`, `"db"1"`, omittedAlertName, time.Time{}},
		"the alerts as object":  {`"alerts":[`, `"alerts":`, omittedAlertName, time.Time{}},
	} {
		body := strings.Replace(`{"groupKey":"g","truncatedAlerts":0,"alerts":[{"status":"firing","labels":{"alertname":"Disk","host":"db1"},`+
			`"startsAt":"2027-01-01T10:00:00Z"}]}`, c.from, c.to, 1)
		var names []string
		all := storeAndRead(t, "am", body, nil).Alerts
		for _, a := range all {
			if a.Firing {
				names = append(names, a.Name)
			}
		}
		if got := strings.Join(names, " "); got != c.want || !all[0].Since.Equal(c.since) {
			t.Errorf("%s: %+v", name, all)
		}
	}
	for _, body := range []string{`{"alerts":["a"],"text":"hi"}`, `{"groupKey":"g","alerts":[]}`, `{"receiver":"ann",`, "{"} {
		if r := storeAndRead(t, "am", body, nil); r.Alerts != nil {
			t.Errorf("%s: %+v", body, r)
		}
	}
}

func TestDamagedReportPages(t *testing.T) {
	for _, header := range []string{reportInline + "AAAA", reportPacked, "a later format"} {
		if r := ReadReport("am", header, []byte("some text"), []byte("{}")); len(r.Alerts) != 1 || !r.Alerts[0].Firing {
			t.Errorf("%s: %+v", header, r)
		}
	}
}

// Whatever a sender posts, its reader gets as many alerts as the webhook has accepted.
func FuzzReport(f *testing.F) {
	for _, body := range []string{firingPayload, firingPayload[:300], "TRIGGERED: a", "a is up", `{"alerts":[{}],"groupKey":1}`} {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) {
		ReadReport("alert", body, []byte(body), []byte(body))
		want := len(Read("alert", []byte(body), nil).report.Alerts)
		if got := len(storeAndRead(t, "alert", body, nil).Alerts); got != want {
			t.Errorf("%d alerts, want %d", got, want)
		}
	})
}
