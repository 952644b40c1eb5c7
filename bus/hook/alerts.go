package hook

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// Alert is a problem that a program reports, or reports as over.
type Alert struct {
	ID     string // the same in all messages of one hook about it, and of no other problem
	Says   string // one line
	Firing bool
	About
}

// About is what the program says about an alert. What it does not say is empty.
type About struct {
	Name     string // of the rule or monitor: many alerts can have the same
	Summary  string
	Severity string // in the words of the program
	Labels   map[string]string
	Since    time.Time
	Until    time.Time // when it was over
	Links    []string  // what to do, the dashboard, and where the alert comes from
}

// Alerts returns the alerts in a message of a hook: text, and the document from which it was
// made. They are those of Alertmanager and Grafana, of Uptime Kuma, and of GitHub about code
// and secrets. If the document was too long for the message, its text has them.
func Alerts(text, document []byte) (out []Alert) {
	if a := alertsOf(document); a != nil {
		for _, one := range a.Alerts {
			line, _ := alertIn(one.line())
			// when it started differs after a restart of Alertmanager, so it is not part of the ID
			out = append(out, Alert{ID: one.name() + one.labels(), Says: cmp.Or(line.Says, one.name()), Firing: one.Status != resolved, About: one.about()})
		}
		return out
	}
	if a, ok := otherAlert(document); ok {
		return []Alert{a}
	}
	for line := range strings.Lines(string(text)) {
		if a, ok := alertIn(strings.TrimSpace(line)); ok {
			out = append(out, a)
		}
	}
	return out
}

func (a alert) about() About {
	b := About{Name: a.name(), Summary: a.summary(), Labels: map[string]string{}, Since: a.StartsAt.UTC(), Links: a.links()}
	if year := b.Since.Year(); year < 1970 || year > 9999 { // Go reads times that it cannot write again
		b.Since = time.Time{}
	}
	for k, v := range a.Labels {
		if k != "alertname" {
			b.Labels[flat(k)] = flat(v)
		}
	}
	b.Severity = severity(b.Labels)
	if a.Status == resolved {
		b.Until = a.EndsAt
	}
	for _, link := range []string{a.Dashboard, a.Panel, a.Generator} {
		if link = flat(link); link != "" && !slices.Contains(b.Links, link) {
			b.Links = append(b.Links, link)
		}
	}
	return b
}

func severity(labels map[string]string) string {
	return cmp.Or(labels["severity"], labels["priority"], labels["level"])
}

// aboutOf reads the parts of a line that alert.line has written.
func aboutOf(name, summary, labels, times string) About {
	b := About{Name: name, Summary: summary, Labels: map[string]string{}}
	at := labelled.FindAllStringSubmatchIndex(labels, -1)
	for i, begin := range at {
		end := len(labels)
		if i+1 < len(at) {
			end = at[i+1][0]
		}
		k, v, _ := strings.Cut(strings.TrimLeft(labels[begin[2]:end], "("), "=")
		if i+1 == len(at) {
			v = strings.TrimSuffix(v, ")")
		}
		b.Labels[k] = strings.TrimSuffix(v, ",")
	}
	b.Severity = severity(b.Labels)
	since, until, _ := strings.Cut(times, " UTC, no longer reported since ")
	b.Since, _ = time.Parse(time.DateTime, strings.TrimSuffix(since, " UTC"))
	b.Until, _ = time.Parse(time.DateTime, strings.TrimSuffix(until, " UTC"))
	return b
}

// alertIn reads the line that alert.line has written. The time is not part of the result.
func alertIn(line string) (a Alert, ok bool) {
	status, about, _ := strings.Cut(line, " ")
	a.Firing = status != strings.ToUpper(resolved)
	if a.Firing && status != "FIRING" || about == "" {
		return a, false
	}
	times := ""
	if since := strings.LastIndex(about, ", since "); since > 0 {
		about, times = about[:since], about[since+len(", since "):]
	}
	name, labels := about, ""
	if at := labelled.FindStringIndex(about); at != nil {
		name, labels = about[:at[0]], about[at[0]:]
	}
	name, summary, _ := strings.Cut(name, ": ")
	a.ID, a.Says, a.About = name+labels, about, aboutOf(name, summary, labels, times)
	return a, true
}

// otherAlert reads a document about one alert.
func otherAlert(document []byte) (a Alert, ok bool) {
	var d struct {
		Action    string `json:"action"` // GitHub
		Heartbeat struct {
			Status *int   `json:"status"`
			Msg    string `json:"msg"`
		} `json:"heartbeat"` // Uptime Kuma
		Monitor struct {
			ID   json.Number `json:"id"`
			Name string      `json:"name"`
		} `json:"monitor"`
		Alert struct {
			URL      string                                 `json:"html_url"`
			State    string                                 `json:"state"`
			Rule     struct{ Description, Severity string } `json:"rule"`
			Secret   string                                 `json:"secret_type_display_name"`
			Advisory struct{ Summary, Severity string }     `json:"security_advisory"`
		} `json:"alert"`
	}
	if json.Unmarshal(document, &d) != nil {
		return a, false
	}
	const down, up = 0, 1 // others: it is not known yet, or somebody works on it
	switch beat := d.Heartbeat; {
	case beat.Status != nil && (*beat.Status == down || *beat.Status == up):
		return Alert{ID: "monitor " + d.Monitor.ID.String(), Says: flat(d.Monitor.Name + ": " + beat.Msg), Firing: *beat.Status == down, About: About{Name: flat(d.Monitor.Name), Summary: flat(beat.Msg)}}, true
	case d.Alert.URL != "":
		over := slices.Contains([]string{"fixed", "dismissed", "auto_dismissed", resolved}, cmp.Or(d.Alert.State, d.Action))
		says := cmp.Or(d.Alert.Advisory.Summary, d.Alert.Rule.Description, d.Alert.Secret, "an alert")
		return Alert{ID: d.Alert.URL, Says: flat(says + " " + d.Alert.URL), Firing: !over, About: About{Name: flat(says), Severity: cmp.Or(d.Alert.Advisory.Severity, d.Alert.Rule.Severity), Links: []string{flat(d.Alert.URL)}}}, true
	}
	return a, false
}
