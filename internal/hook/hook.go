// Package hook converts incoming webhook payloads into human-readable room messages.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// Each message contains readable text, plus the original payload for applications to parse. The package recognizes
// Alertmanager notifications and {"text": "..."}. Any other payload is used as the text, unless a [Template] formats
// it.
//
// After an outage, both instances of an Alertmanager pair may send the same alerts. So that the room stores them only
// once, payloads with the same content get the same message ID, even if their bytes differ.
//
// The package is stateless and safe for concurrent use.
package hook

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Message is the message that a hook sends to its room.
type Message struct {
	Text     string
	Original []byte // the JSON document from which the text was made; nil: the text is the whole body
	ID       string // 64 hex digits; equal for equal content under the same topic
	// Alerts is true if the message lists the sender's current alerts. In that case, another message with the same ID is a
	// duplicate. For other messages, the same ID may mean either a retry or a repeated event.
	Alerts bool

	report Report
}

// Read converts a webhook request body into a message for topic, rendered with the template t. t may be nil. A failing
// template does not lose the message: the text is then the error, followed by the text that Read produces without a
// template.
func Read(topic string, body []byte, t *Template) Message {
	payload := parseAlertmanager(body)
	if payload == nil {
		m := readDocument(topic, body, t)
		m.report = readSimpleReport(topic, []byte(m.Text), m.Original) // detects alerts in messages from other senders
		return m
	}

	// The ID depends only on the alerts, so that the same notification from two Alertmanager instances is stored once.
	m := Message{Text: payload.formatText(), Original: body, ID: contentID(topic, "alerts", payload.dedupeParts()...), Alerts: true, report: payload.report()}
	if t != nil {
		if document, isJSON := decodeObject(body); isJSON {
			flattenLabels(document, false /* allStrings */)
			m.applyTemplate(t, document, body)
		}
	}
	return m
}

// readDocument converts a webhook body that is not an Alertmanager payload into a message. The text is a JSON object's
// "text" or "msg" field, or else the whole body. The template t, if not nil, is applied only to JSON objects.
func readDocument(topic string, body []byte, t *Template) Message {
	m := Message{Text: string(body)}
	document, isJSON := decodeObject(body)
	if !isJSON {
		m.ID = contentID(topic, "text", body)
		return m
	}

	// Re-encode the document, so that spacing and key order don't affect the ID.
	canonical, _ := json.Marshal(document) // cannot fail for decoded JSON
	m.ID = contentID(topic, "document", canonical)

	text, _ := document["text"].(string)
	message, _ := document["msg"].(string) // sent by Uptime Kuma
	text = cmp.Or(text, message)
	if text != "" {
		m.Text = text
		if len(document) > 1 { // keep the document only if it has more than the text
			m.Original = body
		}
	}

	if t != nil {
		m.applyTemplate(t, document, body)
	}
	return m
}

// applyTemplate replaces m's text with the output of t, and keeps body as the original. If t fails, the error is put
// before the existing text. Empty output leaves m unchanged.
func (m *Message) applyTemplate(t *Template, document map[string]any, body []byte) {
	text, err := t.execute(document)
	switch {
	case err != nil:
		m.Text = fmt.Sprintf("[the template of this hook failed: %v]\n%s", err, m.Text)
	case text != "":
		m.Text = text
		m.Original = body
	}
}

// decodeObject parses body as a single JSON object, and reports whether it is one. Numbers keep all their digits.
func decodeObject(body []byte) (map[string]any, bool) {
	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	var document map[string]any
	if d.Decode(&document) != nil || document == nil {
		return nil, false
	}

	// Reject any data after the object.
	_, err := d.Token()
	return document, err == io.EOF
}

// contentID returns a message ID that is the SHA-256 hash of its arguments. Each is prefixed with its length, so that
// different splits of the same bytes get different IDs.
func contentID(topic, kind string, parts ...[]byte) string {
	sum := sha256.New()
	for _, p := range append([][]byte{[]byte(topic), []byte(kind)}, parts...) {
		_, _ = fmt.Fprintf(sum, "%d ", len(p)) // never fails
		_, _ = sum.Write(p)
	}
	return hex.EncodeToString(sum.Sum(nil))
}

// payload returns the message's body as a room stores it: the text, and then the sender's document, if there is one.
// documentOffset is where that document starts in data, or 0.
func (m Message) payload() (data []byte, documentOffset int) {
	if m.Original == nil {
		return []byte(m.Text), 0
	}
	return slices.Concat([]byte(m.Text), []byte("\n"), m.Original), len(m.Text) + 1
}

// dedupeParts returns the parts of the payload that are hashed into the message ID for deduplication. It omits fields that
// differ between the two instances of a redundant Alertmanager pair, or between receivers. A reminder gets a different ID
// from the message that it repeats.
func (a *alertmanagerPayload) dedupeParts() (parts [][]byte) {
	for _, alert := range a.Alerts {
		identity := alert.Fingerprint
		if identity == "" { // before Alertmanager 0.19
			labels, _ := json.Marshal(alert.Labels) // strings
			identity = string(labels)
		}
		part := fmt.Appendf(nil, "%s %s %d", identity, alert.Status, alert.StartsAt.UnixNano())
		if alert.Status == statusResolved {
			part = fmt.Appendf(part, " %d", alert.EndsAt.UnixNano())
		}
		parts = append(parts, part)
	}

	slices.SortFunc(parts, bytes.Compare)
	if a.Omitted > 0 {
		parts = append(parts, fmt.Appendf(nil, "and %d more", a.Omitted))
	}
	if a.Unread != "" { // an excerpt of the part that couldn't be parsed
		parts = append(parts, []byte(a.Unread))
	}
	if a.isReminder() {
		parts = append(parts, []byte("reminder"))
	}
	return parts
}

// Returned reports whether an Alertmanager payload that repeats an earlier one is a real return to that state, instead
// of a duplicate. That is the case if the latest payload has the same alert group and sender as repeated, but different
// content. The sender must match because the other instance of an Alertmanager pair may just be late.
func Returned(latest, repeated []byte) bool {
	a := parseAlertmanager(latest)
	b := parseAlertmanager(repeated)
	return a != nil && b != nil && a.GroupKey == b.GroupKey && a.From == b.From &&
		!slices.EqualFunc(a.dedupeParts(), b.dedupeParts(), bytes.Equal)
}

// formatText returns one line for each alert, firing ones first. Each line is complete in itself, because no other
// notification may mention that alert.
func (a *alertmanagerPayload) formatText() string {
	sorted := slices.Clone(a.Alerts)
	slices.SortStableFunc(sorted, func(x, y alertmanagerAlert) int { return cmp.Compare(sortRank(x), sortRank(y)) })

	lines := make([]string, len(sorted))
	for i, alert := range sorted {
		lines[i] = alert.formatLine()
	}

	if a.Omitted > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", a.Omitted))
	}

	// If a part of the payload couldn't be parsed, it may hide a firing alert. Add a line for it, so that pagers which
	// read only the text page for it too.
	if placeholder, ok := a.unparsedAlert(); ok {
		lines = append(lines, "FIRING "+placeholder.Says)
	}
	return strings.Join(lines, "\n")
}

func sortRank(a alertmanagerAlert) int {
	if a.Status == statusResolved {
		return 1
	}
	return 0
}

func (a alertmanagerAlert) formatLine() string {
	line := strings.ToUpper(a.Status) + " " + a.describe() + ", since " + a.StartsAt.UTC().Format(time.DateTime) + " UTC"
	if a.Status == statusResolved { // Prometheus also sends this when it stops, so the problem may still exist
		// alerts.go parses this wording in stored messages.
		line += ", no longer reported since " + a.EndsAt.UTC().Format(time.DateTime) + " UTC"
	}
	return line
}

// describe returns the name, summary, links and labels of an alert.
func (a alertmanagerAlert) describe() string {
	line := a.name()
	if summary := strings.TrimSpace(a.summary() + " " + strings.Join(a.links(), " ")); summary != "" {
		line += ": " + summary
	}
	return line + a.formatLabels()
}

func (a alertmanagerAlert) summary() string {
	return singleLine(cmp.Or(a.Annotations["summary"], a.Annotations["description"], a.Annotations["message"]))
}

// links returns the runbook and dashboard URLs from the alert's annotations.
func (a alertmanagerAlert) links() (all []string) {
	for _, name := range []string{"runbook_url", "runbook", "dashboard_url", "dashboard"} {
		if link := singleLine(a.Annotations[name]); strings.HasPrefix(link, "http") {
			all = append(all, link)
		}
	}
	return all
}

func (a alertmanagerAlert) name() string { return cmp.Or(singleLine(a.Labels["alertname"]), "alert") }

// formatLabels returns all labels but the name, in parentheses.
func (a alertmanagerAlert) formatLabels() string {
	labels := []string{}
	for k, v := range a.Labels {
		if k != "alertname" {
			labels = append(labels, singleLine(k+"="+v))
		}
	}
	if len(labels) == 0 {
		return ""
	}
	slices.Sort(labels)
	return " (" + strings.Join(labels, ", ") + ")"
}

// labelPattern matches the start of a name=value label in the text line of an alert.
var labelPattern = regexp.MustCompile(` (\(?\w+=)`)

// singleLine collapses an alert's text to one line. Otherwise whoever sets a label could inject a line that looks like
// another alert, or like its resolution. It also replaces the space before each "name=" with a non-breaking one, so
// that a reader of the line doesn't parse that text as a label.
func singleLine(s string) string {
	s = strings.Join(strings.Fields(s), " ")
	if !strings.Contains(s, "=") {
		return s
	}
	return labelPattern.ReplaceAllString(s, "\u00a0$1")
}

// flattenLabels collapses each label and summary in a decoded Alertmanager or Grafana document to one line, in place.
// It prepares the document for a template, in whose output a line break could otherwise forge another alert. If
// allStrings is true, it collapses every string field.
func flattenLabels(value any, allStrings bool) {
	switch value := value.(type) {
	case []any:
		for _, v := range value {
			flattenLabels(v, allStrings)
		}
	case map[string]any:
		for k, v := range value {
			if s, ok := v.(string); ok && (allStrings || k == "summary" || k == "valueString") {
				value[k] = strings.Join(strings.Fields(s), " ")
			}
			flattenLabels(v, allStrings || k == "labels" || k == "commonLabels" || k == "groupLabels")
		}
	}
}
