package ui

import (
	"slices"
	"strings"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/alerts"
	"unibus.internal/cli/unibusctl/term"
)

// maxNotificationLength limits the text of a notification, in characters.
const mostCalled = 100

// notification is a desktop notification for a new alert or a mention. Operating systems store notifications and
// sync them to other devices, so for an encrypted room it has no sender or text.
type call struct {
	Place uint64 `json:"place"`
	By    string `json:"by,omitempty"`
	Says  string `json:"says,omitempty"`
	Alarm bool   `json:"alarm,omitempty"`
}

func callOf(r *room, m client.Message, place uint64, alarm bool) *call {
	c := &call{Place: place, Alarm: alarm}
	if r.Encrypted() {
		return c
	}
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	line := []rune(term.OneLine(string(text[:min(len(text), 10*mostCalled)])))
	if len(line) > mostCalled {
		line = append(line[:mostCalled-1], '…')
	}
	c.By, c.Says = r.people[m.Sender].Called(), string(line)
	return c
}

// mentions reports whether text contains handle as a word, ignoring case.
func named(text, handle string) bool {
	words := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-.", r)
	})
	return handle != "" && slices.ContainsFunc(words, func(w string) bool { return strings.Trim(w, ".-") == strings.ToLower(handle) })
}

// pendingMessage is a message that may cause a notification or change an alert. It is queued until its sender is
// resolved.
type unjudged struct {
	client.Message
	place uint64
	names bool // the user
}

// hears lets the alerts of a room know a message, and notes whether it calls the user.
func (r *room) hears(m unjudged) {
	alarm := false
	if m.Seq > r.judged {
		r.state.Apply(m.Message, r.people[m.Sender])
		alarm = slices.ContainsFunc(r.state.Unacked(), func(a alerts.Alert) bool { return a.Seq == m.Seq })
	}
	if alarm || m.names {
		r.called = callOf(r, m.Message, m.place, alarm)
	}
}
