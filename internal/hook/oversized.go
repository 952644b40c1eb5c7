package hook

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Alertmanager never makes a notification smaller after a rejection, so nobody would hear of a group of alerts that is too
// large for a room. This file writes the alert that is raised in its place.

const (
	// maxValueBytes bounds the memory for reading an oversized document, which is decoded one alert or field at a time.
	maxValueBytes = 1 << 20
	// maxNameBytes limits the alert name that the notice quotes.
	maxNameBytes = 100
)

// ReadOversized reads a webhook body that is too large to store. If it is a notification from Alertmanager or Grafana, the
// result is a short message with the alert AlertsOmitted. For any other body it is nil.
//
// The alert starts again when a further alert of the group begins to fire. It ends when all of them are resolved, or when
// a notification of the group fits.
func ReadOversized(body io.Reader) *Message {
	decoder := newValueLimitedDecoder(body)
	if open, _ := decoder.Token(); open != json.Delim('{') {
		return nil
	}

	// Count the alerts instead of keeping them. If reading fails, go on with the part that was read.
	var tally alertTally
	payload := alertmanagerPayload{onAlert: tally.add}
	readErr := payload.readFields(decoder)

	isRecognized := payload.hasGroupKey || payload.hasNamedAlert || payload.hasReceiver
	if !payload.hasAlertList || !isRecognized {
		return nil
	}
	sawAllAlerts := readErr == nil && payload.Unread == "" && payload.Omitted == 0

	alert := newOmittedAlert(tally.describe())
	alert.ID = payload.placeholderID()
	alert.Firing = tally.firing > 0 || !sawAllAlerts // the unread part may contain a firing alert
	alert.Since = tally.newestStart
	if strings.HasPrefix(payload.From, "http") {
		alert.Links = []string{bus.Truncate(singleLine(payload.From), maxDescriptionBytes)}
	}
	return oversizedMessage(alert)
}

// oversizedMessage returns the message that carries alert in place of an oversized notification.
func oversizedMessage(alert Alert) *Message {
	text := "RESOLVED " + alert.Says
	if alert.Firing {
		text = "FIRING " + alert.Says
	}
	return &Message{
		Text: text, ID: contentID(alert.ID, "oversized", []byte(text), fmt.Append(nil, alert.Since.Unix())), Alerts: true,
		report: Report{Alerts: []Alert{alert}, Reminds: true},
	}
}

// alertTally sums up the alerts of a notification.
type alertTally struct {
	all, firing int
	newestStart time.Time // of the firing alerts
	newestName  string
}

func (t *alertTally) add(a alertmanagerAlert) {
	t.all++
	if a.Status != statusFiring {
		return
	}

	t.firing++
	if t.firing == 1 || a.StartsAt.After(t.newestStart) {
		t.newestStart = a.StartsAt
		t.newestName = bus.Truncate(a.name(), maxNameBytes)
	}
}

func (t *alertTally) describe() string {
	text := fmt.Sprintf("a notification was too large to store, with %d of %d alerts firing", t.firing, t.all)
	if t.firing > 0 {
		text += ", most recently " + t.newestName
	}
	return text + ". Look them up in Alertmanager, and set max_alerts there"
}

// newValueLimitedDecoder returns a decoder of r that fails at a value larger than maxValueBytes.
func newValueLimitedDecoder(r io.Reader) *json.Decoder {
	limiter := &valueLimiter{r: r}
	limiter.decoder = json.NewDecoder(limiter)
	return limiter.decoder
}

// valueLimiter is the input of decoder. It fails once the decoder has buffered more than maxValueBytes.
type valueLimiter struct {
	r       io.Reader
	decoder *json.Decoder
	read    int64
}

func (l *valueLimiter) Read(p []byte) (int, error) {
	if l.read-l.decoder.InputOffset() > maxValueBytes {
		return 0, errors.New("a value of the document is too large")
	}

	// A small read keeps the decoder from buffering far beyond the value that it needs.
	n, err := l.r.Read(p[:min(len(p), maxValueBytes/16)])
	l.read += int64(n)
	return n, err
}
