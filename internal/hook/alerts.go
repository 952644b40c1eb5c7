package hook

import (
	"cmp"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Alert is a firing or resolved alert from a monitoring system.
type Alert struct {
	ID     string // identifies the alert across all messages of one hook
	Says   string // one-line description
	Firing bool
	About

	// Restarts means that this report is a new alert, even if one with the same ID is firing.
	Restarts bool
}

// About holds an alert's details. Fields that the sender omits are empty.
type About struct {
	Name     string // name of the rule or monitor; many alerts can share it
	Summary  string
	Severity string // severity, as the sender spells it
	Labels   map[string]string
	Since    time.Time
	Until    time.Time // when the alert was resolved
	Links    []string  // runbook, dashboard and source of the alert

	Description string // the longer text that some alerts have beside the summary
}

// maxDescriptionBytes limits About.Description.
const maxDescriptionBytes = 2000

// Alerts extracts the alerts from a hook message, given its text and the original JSON document. It understands
// Alertmanager, Grafana, Uptime Kuma, and GitHub's code and secret scanning. Without such a document it reads lines that
// begin with FIRING, TRIGGERED or RESOLVED. For stored messages use [ReadReport], which also knows what the text and the
// document leave out.
func Alerts(text, document []byte) []Alert {
	if a := parseAlertmanager(document); a != nil {
		return a.alerts()
	}
	return parseSimpleAlerts(text, document)
}

// parseSimpleAlerts extracts the alerts from an Uptime Kuma or GitHub document, or else from the lines of text. It handles
// all senders other than Alertmanager and Grafana.
func parseSimpleAlerts(text, document []byte) (out []Alert) {
	if a, ok := parseSingleAlert(document); ok {
		return []Alert{a}
	}
	for line := range strings.Lines(string(text)) {
		if a, ok := parseAlertLine(strings.TrimSpace(line)); ok {
			out = append(out, a)
		}
	}
	return out
}

// details converts the alert's labels, annotations, times and links to an About, with each text collapsed to one line.
func (a alertmanagerAlert) details() About {
	about := About{Name: a.name(), Summary: a.summary(), Labels: map[string]string{}, Since: a.StartsAt.UTC(), Links: a.links()}
	if text := singleLine(cmp.Or(a.Annotations["description"], a.Annotations["message"])); text != about.Summary {
		about.Description = bus.Truncate(text, maxDescriptionBytes)
	}

	for k, v := range a.Labels {
		if k != "alertname" {
			about.Labels[singleLine(k)] = singleLine(v)
		}
	}
	about.Severity = severityLabel(about.Labels)
	if a.Status == statusResolved {
		about.Until = a.EndsAt
	}

	for _, link := range []string{a.Dashboard, a.Panel, a.Generator} {
		link = singleLine(link)
		if link != "" && !slices.Contains(about.Links, link) {
			about.Links = append(about.Links, link)
		}
	}
	return about
}

func severityLabel(labels map[string]string) string {
	return cmp.Or(labels["severity"], labels["priority"], labels["level"])
}

// parseDetails builds an alert's details from the parts of its text line. name and summary are used as they are. The
// other two parts are parsed:
//   - labels looks like " (host=db1, mount=/var)".
//   - times looks like "2025-01-02 15:04:05 UTC". For a resolved alert, ", no longer reported since " and a second time
//     follow. A missing or invalid time is left zero.
func parseDetails(name, summary, labels, times string) About {
	about := About{Name: name, Summary: summary, Labels: map[string]string{}}

	// A value may contain spaces and commas, so split the labels where a " key=" begins. labelPattern finds those
	// places. The example above yields the pieces "(host=db1," and "mount=/var)".
	matches := labelPattern.FindAllStringSubmatchIndex(labels, -1)
	for i, match := range matches {
		// This piece ends where the next match begins (index 0 of a match), or else at the end of the text.
		end := len(labels)
		if i+1 < len(matches) {
			end = matches[i+1][0]
		}

		// The piece starts after the match's leading space (index 2). Split it at "=", and strip the list's
		// punctuation: "(" before the first key, ")" after the last value, and "," after the others.
		key, value, _ := strings.Cut(strings.TrimLeft(labels[match[2]:end], "("), "=")
		if i+1 == len(matches) {
			value = strings.TrimSuffix(value, ")")
		}
		about.Labels[key] = strings.TrimSuffix(value, ",")
	}

	about.Severity = severityLabel(about.Labels)

	since, until, _ := strings.Cut(times, " UTC, no longer reported since ")
	about.Since, _ = time.Parse(time.DateTime, strings.TrimSuffix(since, " UTC"))
	about.Until, _ = time.Parse(time.DateTime, strings.TrimSuffix(until, " UTC"))
	return about
}

// dottedLabelPattern matches the first label in an alert's text line, even if its name contains dots, like k8s.pod.name.
// labelPattern misses such names.
var dottedLabelPattern = regexp.MustCompile(` \([\w./-]+=`)

// parseAlertLine parses a line of text that reports an alert, such as:
//
// FIRING DiskFull: 95% used (host=db1, mount=/var), since 2025-01-02 15:04:05 UTC
//
// The parts are the status, name, summary, labels and time. Only the first two are required. The status must be FIRING,
// TRIGGERED or RESOLVED, or else ok is false. The line is either the sender's own text, or unibus's rendering of an
// Alertmanager alert.
func parseAlertLine(line string) (a Alert, ok bool) {
	status, rest, _ := strings.Cut(line, " ")
	status = strings.TrimSuffix(status, ":")
	a.Firing = status == "FIRING" || status == "TRIGGERED" // Gatus sends TRIGGERED
	if (!a.Firing && status != "RESOLVED") || rest == "" {
		return a, false
	}

	// Cut the time off the end.
	times := ""
	if since := strings.LastIndex(rest, ", since "); since > 0 {
		times = rest[since+len(", since "):]
		rest = rest[:since]
	}

	// Cut off the labels. Normally they begin at the first " (key=" or " key=", which labelPattern finds. A match is a
	// pair of start and end indexes.
	name, labels := rest, ""
	firstLabel := labelPattern.FindStringIndex(rest)

	// labelPattern misses keys with dots. In " (k8s.pod=a, host=b)" it finds only " host=", where no "(" follows the
	// space. In that case, or if nothing matched, search for an opening label with such a key, and use whichever match
	// comes first.
	if firstLabel == nil || rest[firstLabel[0]+1] != '(' {
		if dottedLabel := dottedLabelPattern.FindStringIndex(rest); dottedLabel != nil && (firstLabel == nil || dottedLabel[0] < firstLabel[0]) {
			firstLabel = dottedLabel
		}
	}

	if firstLabel != nil {
		name = rest[:firstLabel[0]]
		labels = rest[firstLabel[0]:]
	}

	// What remains is "name: summary".
	name, summary, _ := strings.Cut(name, ": ")
	a.ID = name + labels
	a.Says = rest // the one-line description
	a.About = parseDetails(name, summary, labels, times)
	return a, true
}

// parseSingleAlert parses an Uptime Kuma or GitHub payload, which describes a single alert.
func parseSingleAlert(document []byte) (a Alert, ok bool) {
	var payload struct {
		Action    string `json:"action"` // GitHub
		Heartbeat struct {
			Status    *int            `json:"status"`
			Msg       string          `json:"msg"`
			Important json.RawMessage `json:"important"` // true or 1 for a change of state, but not for a reminder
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
	if json.Unmarshal(document, &payload) != nil {
		return a, false
	}

	const down, up = 0, 1 // other statuses mean pending or maintenance
	switch beat := payload.Heartbeat; {
	case beat.Status != nil && (*beat.Status == down || *beat.Status == up):
		// Kuma does not report that a monitor has come up during maintenance, so the next change to down is
		// the only sign of a new outage.
		isChange := slices.Contains([]string{"true", "1"}, string(beat.Important))
		return Alert{
			ID: "monitor " + payload.Monitor.ID.String(), Says: singleLine(payload.Monitor.Name + ": " + beat.Msg),
			Firing: *beat.Status == down, Restarts: *beat.Status == down && isChange,
			Name: singleLine(payload.Monitor.Name), Summary: singleLine(beat.Msg),
		}, true

	// A GitHub security alert.
	case payload.Alert.URL != "":
		isResolved := slices.Contains([]string{"fixed", "dismissed", "auto_dismissed", statusResolved}, cmp.Or(payload.Alert.State, payload.Action))
		summary := cmp.Or(payload.Alert.Advisory.Summary, payload.Alert.Rule.Description, payload.Alert.Secret, "an alert")
		return Alert{
			ID: payload.Alert.URL, Says: singleLine(summary + " " + payload.Alert.URL), Firing: !isResolved,
			Name: singleLine(summary), Severity: cmp.Or(payload.Alert.Advisory.Severity, payload.Alert.Rule.Severity),
			Links: []string{singleLine(payload.Alert.URL)},
		}, true
	}
	return a, false
}
