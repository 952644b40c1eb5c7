package hook

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file reads the document that Alertmanager sends (version 4), and that Grafana and scripts imitate. The parser is
// lenient, because nobody would be paged for a rejected document.

const (
	statusFiring   = "firing"
	statusResolved = "resolved"

	// maxAlerts is the number of alerts that are read from one document. It bounds the memory that a body can take.
	maxAlerts = 20_000
	// omittedAlertName is the name of the placeholder alert for alerts that are missing from a report.
	omittedAlertName = "AlertsOmitted"
	// truncationNote is the line that rc.8 and earlier put before a body that they had truncated. Rooms may still store
	// such messages.
	truncationNote = "[cut: this is the beginning of a larger document]\n"
)

type alertmanagerPayload struct {
	GroupKey     string
	Status       string // resolved if all listed alerts are; it says nothing about the omitted ones
	From         string // differs between the members of an Alertmanager pair
	Reason       string // why the notification was sent; since Alertmanager 0.35
	CommonLabels map[string]string
	Alerts       []alertmanagerAlert
	Omitted      int    // number of alerts that the option max_alerts has dropped
	Unread       string // an excerpt of the first part that could not be parsed; empty if all was parsed

	hasGroupKey, hasReceiver, hasAlertList, hasNamedAlert bool

	// onAlert, if set, gets every alert instead of Alerts, so that a document of any size takes little memory.
	onAlert func(alertmanagerAlert)
}

type alertmanagerAlert struct {
	Status              string // firing or resolved
	Labels, Annotations map[string]string
	StartsAt, EndsAt    time.Time
	Fingerprint         string
	Generator           string
	Dashboard, Panel    string // set by Grafana only
}

// parseAlertmanager parses an Alertmanager webhook payload, which may be truncated. It returns nil if body is not such a
// payload.
func parseAlertmanager(body []byte) *alertmanagerPayload {
	body = bytes.TrimPrefix(body, []byte(truncationNote))
	d := json.NewDecoder(bytes.NewReader(body))
	if open, _ := d.Token(); open != json.Delim('{') {
		return nil
	}

	var a alertmanagerPayload
	isMalformed := a.readFields(d) != nil
	if isMalformed {
		a.recordUnparsed(body[d.InputOffset():])
	}
	// Decide whether this is Alertmanager's format. It writes the receiver before the alerts and the group key after
	// them, so a body that is truncated within the first alert has only the receiver.
	cutInFirstAlert := isMalformed && a.hasReceiver && len(a.Alerts) == 0
	isRecognized := a.hasGroupKey || a.hasNamedAlert || cutInFirstAlert
	isEmpty := len(a.Alerts) == 0 && a.Unread == "" // Unread is the part that couldn't be parsed
	if !a.hasAlertList || !isRecognized || isEmpty {
		return nil
	}
	return &a
}

// readFields reads the fields of the payload's top-level object into a, up to the first syntax error. d must be
// positioned after the opening brace.
func (a *alertmanagerPayload) readFields(d *json.Decoder) error {
	for d.More() {
		token, err := d.Token()
		if err != nil {
			return err
		}

		name, _ := token.(string)
		name = strings.ToLower(name)
		if name == "alerts" {
			err = a.readAlerts(d)
		} else {
			err = a.readField(d, name)
		}
		if err != nil {
			return err
		}
	}

	// Read the closing brace, which must end the input.
	if _, err := d.Token(); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("unexpected data after the document")
	}
	return nil
}

// readField decodes the value of the top-level field name, which is in lower case, into a. It skips unknown fields.
func (a *alertmanagerPayload) readField(d *json.Decoder, name string) error {
	var value json.RawMessage
	if err := d.Decode(&value); err != nil {
		return err
	}

	switch name {
	case "groupkey":
		a.GroupKey = decodeText(value)
		a.hasGroupKey = string(value) != "null"
	case "receiver":
		a.hasReceiver = true
	case "status":
		a.Status = strings.ToLower(decodeText(value))
	case "externalurl":
		a.From = decodeText(value)
	case "notification_reason":
		a.Reason = decodeText(value)
	case "commonlabels":
		a.CommonLabels = decodeTexts(value)
	case "truncatedalerts":
		n, _ := strconv.ParseUint(decodeText(value), 10, 30) // an invalid number counts as 0
		a.Omitted += int(n)
	}
	return nil
}

// readAlerts decodes the alerts array one element at a time, so that the alerts before a truncation or syntax error are
// kept.
func (a *alertmanagerPayload) readAlerts(d *json.Decoder) error {
	open, err := d.Token()
	if err != nil || open == nil { // a nil token is JSON null
		return err
	}
	a.hasAlertList = true
	if open != json.Delim('[') {
		return errors.New("the alerts are not a list")
	}

	for d.More() {
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return err
		}
		if len(a.Alerts) == maxAlerts {
			a.Omitted++
		} else {
			a.addAlert(value)
		}
	}
	_, err = d.Token() // the closing bracket
	return err
}

// addAlert decodes one element of the alerts array and appends it to a.Alerts. If the element isn't an object, it is
// recorded as unparsed. An alert with an unknown status counts as firing.
func (a *alertmanagerPayload) addAlert(value json.RawMessage) {
	var fields struct {
		Status, Labels, Annotations, StartsAt, EndsAt, Fingerprint, GeneratorURL, DashboardURL, PanelURL json.RawMessage
	}
	if json.Unmarshal(value, &fields) != nil {
		a.recordUnparsed(value)
		return
	}

	alert := alertmanagerAlert{
		Status: strings.ToLower(decodeText(fields.Status)), Labels: decodeTexts(fields.Labels), Annotations: decodeTexts(fields.Annotations),
		StartsAt: decodeTime(fields.StartsAt), EndsAt: decodeTime(fields.EndsAt), Fingerprint: decodeText(fields.Fingerprint),
		Generator: decodeText(fields.GeneratorURL), Dashboard: decodeText(fields.DashboardURL), Panel: decodeText(fields.PanelURL),
	}

	// A well-formed alert is evidence that the payload is in Alertmanager's format.
	if alert.Labels["alertname"] != "" && (alert.Status == statusFiring || alert.Status == statusResolved) {
		a.hasNamedAlert = true
	}
	if alert.Status != statusResolved {
		alert.Status = statusFiring
	}

	if a.onAlert != nil {
		a.onAlert(alert)
		return
	}
	a.Alerts = append(a.Alerts, alert)
}

// recordUnparsed keeps an excerpt of the first part of the payload that could not be parsed.
func (a *alertmanagerPayload) recordUnparsed(part []byte) {
	if a.Unread == "" {
		const maxExcerptBytes = 500
		text := strings.ToValidUTF8(string(part[:min(len(part), maxExcerptBytes)]), "")

		// The excerpt is part of the message's ID, so it must not depend on where a Go version's decoder stops.
		a.Unread = cmp.Or(singleLine(strings.TrimLeft(text, ",: ")), "…")
	}
}

// decodeText returns the value of a JSON string, or the raw JSON text of any other value. It returns "" for null.
func decodeText(value json.RawMessage) string {
	var text string
	if json.Unmarshal(value, &text) != nil {
		return string(value)
	}
	return text
}

// decodeTexts decodes a JSON object into a map of strings, using decodeText for each value. It returns nil if value is not
// an object.
func decodeTexts(value json.RawMessage) map[string]string {
	var fields map[string]json.RawMessage
	if json.Unmarshal(value, &fields) != nil || fields == nil {
		return nil
	}
	out := make(map[string]string, len(fields))
	for name, v := range fields {
		out[name] = decodeText(v)
	}
	return out
}

// decodeTime parses a JSON value as RFC 3339, one of the similar forms that date(1) writes, or Unix time in seconds or
// milliseconds. It returns the zero time for anything else.
func decodeTime(value json.RawMessage) time.Time {
	text := strings.Replace(decodeText(value), " ", "T", 1)
	var t time.Time

	if n, err := strconv.ParseUint(text, 10, 62); err == nil && n > 0 {
		const maxSeconds = 1e11 // the year 5138: a larger number counts milliseconds
		t = time.Unix(int64(n), 0)
		if n > maxSeconds {
			t = time.UnixMilli(int64(n))
		}
	}

	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05Z0700", "2006-01-02T15:04:05Z07", "2006-01-02T15:04:05"} {
		if parsed, err := time.Parse(layout, text); err == nil {
			t = parsed
			break
		}
	}

	t = t.UTC()
	if t.Year() < 1970 || t.Year() > 9999 { // Go parses times that it cannot marshal again
		return time.Time{}
	}
	return t
}

// isReminder reports whether Alertmanager sent the notification only because its repeat interval had passed.
func (a *alertmanagerPayload) isReminder() bool {
	return strings.Contains(strings.ToLower(a.Reason), "repeat")
}

// alerts returns the alerts that the document lists.
func (a *alertmanagerPayload) alerts() (out []Alert) {
	for _, alert := range a.Alerts {
		out = append(out, Alert{
			ID: alert.name() + alert.formatLabels(), Says: alert.describe(), Firing: alert.Status == statusFiring, About: alert.details(),
		})
	}
	return out
}

// report converts an Alertmanager notification to a Report.
//
// A notification can be incomplete: Alertmanager's max_alerts option cuts off the list of alerts, and some may be
// unparsable. So that these aren't overlooked, report adds a firing placeholder alert for each of the two cases, such
// as "3 more alerts were left out".
func (a *alertmanagerPayload) report() Report {
	r := Report{Alerts: a.alerts(), Reminds: true} // Reminds is set because Alertmanager repeats an alert while it fires

	switch {
	case a.Omitted > 0:
		// Add the placeholder even if the notification's status is "resolved". That status covers only the listed
		// alerts.
		placeholder := newOmittedAlert(fmt.Sprintf("%d more alerts were left out of the notification (max_alerts)", a.Omitted))
		placeholder.ID = a.placeholderID()

		// The omitted alerts may be different ones each time. So the placeholder counts as a new alert even if it is
		// already firing (Restarts), except in a periodic reminder.
		placeholder.Restarts = !a.isReminder()

		// The names of the omitted alerts are unknown. As a clue, give the name shared by the listed alerts, after
		// which the list was cut.
		if name := singleLine(a.CommonLabels["alertname"]); name != "" {
			placeholder.Labels = map[string]string{"after": name}
		}
		if strings.HasPrefix(a.From, "http") { // From is the sender's external URL
			placeholder.Links = []string{singleLine(a.From)}
		}

		r.Alerts = append(r.Alerts, placeholder)
	case a.Unread == "": // nothing was omitted or unparsable
		// The notification is complete, so resolve the placeholder of an earlier one.
		r.Ends = []string{a.placeholderID()} // Ends lists the IDs of alerts to resolve
	}

	if unparsed, ok := a.unparsedAlert(); ok {
		r.Alerts = append(r.Alerts, unparsed)
	}
	return r
}

// placeholderID returns the ID of the alert that stands for the missing ones. All notifications of a group have the same.
func (a *alertmanagerPayload) placeholderID() string {
	return "omitted " + bus.Truncate(a.GroupKey, maxDescriptionBytes)
}

// unparsedAlert returns a placeholder alert for the unparsable part of the document, if that part may
// contain a firing alert. It has no ID, because no later document can resolve it.
func (a *alertmanagerPayload) unparsedAlert() (Alert, bool) {
	placeholder := newOmittedAlert("a part of the notification could not be read, and may contain more alerts")
	placeholder.Description = a.Unread
	return placeholder, a.Unread != "" && a.Status != statusResolved
}

func newOmittedAlert(summary string) Alert {
	return Alert{Says: omittedAlertName + ": " + summary, Firing: true, Name: omittedAlertName, Summary: summary}
}
