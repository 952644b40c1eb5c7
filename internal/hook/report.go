package hook

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"io"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Report describes the firing and resolved alerts in one webhook message.
type Report struct {
	// Alerts lists the firing and resolved alerts. An alert without an ID is a one-time event that no later message can
	// resolve.
	Alerts []Alert
	Ends   []string // IDs of further alerts that are resolved, if they were firing

	Reminds bool // the sender reports an alert again from time to time while it fires
	// IsGuess indicates that the text merely looks like the resolution of an alert. If no matching alert is firing, the
	// message is an ordinary one.
	IsGuess bool
}

// AlertsHeader is the header that contains or locates the Report of a stored webhook message. It is set on messages that
// report alerts, from storage level 8 on.
const AlertsHeader = bus.HeaderPrefix + "Alerts"

// Values of AlertsHeader, which say where the report is.
const (
	reportInline    = "inline:" // the packed report follows in the header
	reportInPayload = "payload" // the message holds the sender's complete document or text
	reportPacked    = "packed"  // the packed report replaces the sender's document; written only by rc.8 and earlier
)

const (
	topicAlert = "alert"
	// maxInlineBytes is the size limit for a report that is stored directly in AlertsHeader. It leaves space for the other
	// headers within bus.MaxHeaderBytes.
	maxInlineBytes = 3 << 10
	// maxReportBytes limits an unpacked report, so that a small message cannot take much memory.
	maxReportBytes = 16 << 20
)

// ReadReport extracts the alerts from a stored webhook message. header is the value of [AlertsHeader], and text and
// document are the results of [bus.SplitOriginal].
//
// Usually the alerts were parsed on arrival and stored as a packed (compressed) report. If there is none, as in
// messages from before storage level 8, ReadReport parses the sender's JSON document, or else the text. It does the
// same if the packed report is corrupt or has a newer format.
func ReadReport(topic, header string, text, document []byte) Report {
	// The packed report either follows a prefix in the header, or has replaced the document.
	packed, _ := strings.CutPrefix(header, reportInline)
	if header == reportPacked {
		var d packedDocument
		_ = json.Unmarshal(document, &d) // on error the report stays empty, and unpackReport rejects it
		packed = d.Report
	}
	if r, ok := unpackReport(packed); ok {
		return r
	}

	// There is no usable packed report, so parse the message itself.
	source := document
	if source == nil && header == "" { // earlier releases stored an unparsable document as the text
		source = text
	}
	if a := parseAlertmanager(source); a != nil {
		return a.report()
	}
	r := readSimpleReport(topic, text, document)

	// The header says that the message has alerts, so report a placeholder instead of none.
	if len(r.Alerts) == 0 && header != "" {
		r.Alerts = []Alert{newOmittedAlert("the alerts of a message could not be read")}
	}
	return r
}

// isAlertTopic reports whether topic is "alert" or lies below it, as alert.db1 does.
func isAlertTopic(topic string) bool {
	return topic == topicAlert || strings.HasPrefix(topic, topicAlert+".")
}

// readSimpleReport extracts the alerts from a webhook message whose sender is neither Alertmanager nor Grafana. text is
// the message's text, and document its JSON, if any. It tries these forms in order:
//   - A JSON document in a known format, or lines that begin with FIRING or RESOLVED.
//   - "NAME is up", which resolves an earlier "NAME is down".
//   - Any other text under the "alert" topic, which is one firing alert.
//
// Some texts only look like a resolution, such as "the error rate is up". The report then has IsGuess set, and resolves
// an alert only if a matching one is firing. If none is, and the topic is "alert", the receiver raises a new alert with
// the description in Alert.Says.
func readSimpleReport(topic string, text, document []byte) Report {
	firstLine, rest, _ := strings.Cut(strings.TrimSpace(string(text)), "\n")
	if alerts := parseSimpleAlerts(text, document); alerts != nil {
		// Consider the text "Disk is full\nRESOLVED last week's ticket" under the alert topic. It parses as a
		// resolution, but its free-text first line may announce a new problem. So mark the resolution as a guess, and
		// use the first line as the description of the alert that the receiver may raise.
		_, isStatusLine := parseAlertLine(strings.TrimSpace(firstLine))
		_, isKnownDocument := parseSingleAlert(document)
		isAnyFiring := slices.ContainsFunc(alerts, func(a Alert) bool { return a.Firing })
		mayBeNewProblem := isAlertTopic(topic) && !isStatusLine && !isKnownDocument && !isAnyFiring // only resolutions, after a line of free text
		if mayBeNewProblem {
			alerts[0].Says = bus.Truncate(strings.TrimSpace(firstLine), maxDescriptionBytes)
		}
		return Report{Alerts: alerts, IsGuess: mayBeNewProblem}
	}
	// The message is free text, so describe it as one alert. Ignore the hook's expiry notice, which the API appends to
	// a stored text.
	if strings.HasPrefix(rest, "[this hook expires at ") {
		rest = ""
	}
	firstLine = bus.Truncate(strings.TrimSpace(firstLine), maxDescriptionBytes)
	alert := Alert{Says: firstLine, Firing: true, Name: firstLine, Description: singleLine(bus.Truncate(rest, maxDescriptionBytes))}

	// healthchecks.io sends only "NAME is down" and "NAME is up". Both get the same ID, so that the second resolves the
	// first.
	if name, isUp := strings.CutSuffix(firstLine, " is up"); isUp && rest == "" {
		alert.ID = "check " + name
		alert.Firing = false
		return Report{Alerts: []Alert{alert}, IsGuess: true}
	}

	if !isAlertTopic(topic) {
		return Report{}
	}

	if name, isDown := strings.CutSuffix(firstLine, " is down"); isDown && rest == "" {
		alert.ID = "check " + name
	}
	return Report{Alerts: []Alert{alert}}
}

// NewMessage returns a message with the given ID and human-readable text that reports the single alert a.
func NewMessage(id, text string, a Alert) Message {
	return Message{ID: id, Text: text, report: Report{Alerts: []Alert{a}}}
}

// WithoutWatchdog returns a copy of the message whose report omits watchdog alerts, which always fire to show that
// monitoring works. The text and the original document are unchanged.
func (m Message) WithoutWatchdog() Message {
	m.report.Alerts = slices.DeleteFunc(slices.Clone(m.report.Alerts), func(a Alert) bool {
		return a.Name == "Watchdog" || a.Name == "DeadMansSwitch"
	})
	return m
}

// Encode prepares a webhook message for storage in a room. data is the whole body, however large: the text, and then
// usually a JSON document, which starts at documentOffset (0 if there is none).
//
// header is the value for [AlertsHeader]. It is empty if the message reports no alerts. Otherwise it contains the packed
// (compressed) report or, if that is too large for a header, tells readers to parse the body.
func (m Message) Encode() (data []byte, documentOffset int, header string) {
	data, documentOffset = m.payload()
	if len(m.report.Alerts)+len(m.report.Ends) == 0 { // no firing or resolved alerts
		return data, documentOffset, ""
	}

	// Don't bother packing several alerts whose body is over 64 times the header's size limit. They are unlikely to
	// compress that well.
	if len(data) > 64*maxInlineBytes && len(m.report.Alerts) > 1 {
		return data, documentOffset, reportInPayload
	}

	packed := packReport(m.report) // "" if the report is too large to pack
	if packed == "" || len(packed) > maxInlineBytes {
		return data, documentOffset, reportInPayload
	}
	return data, documentOffset, reportInline + packed
}

// packedDocument is the JSON object that rc.8 and earlier stored instead of a webhook document that was too long. It
// contains the compressed Report.
type packedDocument struct {
	Report string `json:"unibus_alerts"`
}

// storedReport is the JSON of a Report: see docs/design/protocol.md.
type storedReport struct {
	Alerts  []storedAlert `json:"alerts"`
	Ends    []string      `json:"ends,omitempty"`
	Reminds bool          `json:"reminds,omitempty"`
	IsGuess bool          `json:"guess,omitempty"`
}

type storedAlert struct {
	ID       string `json:"id,omitempty"`
	Text     string `json:"text"`
	Resolved bool   `json:"resolved,omitempty"`
	Restarts bool   `json:"restarts,omitempty"`
	storedAbout
}

type storedAbout struct {
	Name        string            `json:"name"`
	Summary     string            `json:"summary,omitempty"`
	Severity    string            `json:"severity,omitempty"`
	Labels      map[string]string `json:"labels,omitzero"`
	Since       time.Time         `json:"starts_at,omitzero"`
	Until       time.Time         `json:"ends_at,omitzero"`
	Links       []string          `json:"links,omitempty"`
	Description string            `json:"description,omitempty"`
}

// packReport compresses a report, the list of alerts in a webhook message, for storage. The result is gzip-compressed
// JSON in base64. It returns "" if the report is too large for readers to accept.
func packReport(r Report) string {
	// Convert the report to its JSON form. All fields are copied as they are, except that an alert's Firing is stored
	// inverted, as Resolved.
	stored := storedReport{Ends: r.Ends, Reminds: r.Reminds, IsGuess: r.IsGuess}
	for _, a := range r.Alerts {
		stored.Alerts = append(stored.Alerts, storedAlert{a.ID, a.Says /* Text */, !a.Firing /* Resolved */, a.Restarts, storedAbout(a.About)})
	}

	plain, err := json.Marshal(stored)
	if err != nil || len(plain) > maxReportBytes || len(stored.Alerts) > maxAlerts+2 { // the two extra are placeholders that stand for omitted and unparsable alerts
		return ""
	}

	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, _ = w.Write(plain) // a buffer never fails
	_ = w.Close()
	return base64.StdEncoding.EncodeToString(packed.Bytes())
}

// unpackReport decodes a report that packReport encoded. ok is false if packed is empty, corrupt or too large.
func unpackReport(packed string) (r Report, ok bool) {
	if packed == "" {
		return r, false
	}

	unzipped, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, strings.NewReader(packed)))
	if err != nil {
		return r, false
	}
	plain, err := io.ReadAll(io.LimitReader(unzipped, maxReportBytes))
	// Count the alerts before decoding them, because an empty alert takes three bytes of JSON but hundreds in memory.
	// The +2 allows for the placeholder alerts.
	var countOnly struct{ Alerts []struct{} }
	var stored storedReport
	if err != nil || json.Unmarshal(plain, &countOnly) != nil || len(countOnly.Alerts) > maxAlerts+2 || json.Unmarshal(plain, &stored) != nil {
		return r, false
	}

	r = Report{Ends: stored.Ends, Reminds: stored.Reminds, IsGuess: stored.IsGuess}
	for _, a := range stored.Alerts {
		r.Alerts = append(r.Alerts, Alert{ID: a.ID, Says: a.Text, Firing: !a.Resolved, Restarts: a.Restarts, About: About(a.storedAbout)})
	}
	return r, true
}
