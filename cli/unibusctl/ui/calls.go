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

// mostCalled is the length of a notification, in characters.
const mostCalled = 100

// call is a message that calls the person: a new alert, or one that names them. Systems store
// notifications and show them on other devices, so of an encrypted room it says nothing.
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

// named reports whether a text has somebody's handle as a word.
func named(text, handle string) bool {
	words := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-.", r)
	})
	return handle != "" && slices.ContainsFunc(words, func(w string) bool { return strings.Trim(w, ".-") == strings.ToLower(handle) })
}

// unjudged is a message that may call the person, or say something about an alert. It waits
// until its sender is known.
type unjudged struct {
	client.Message
	place uint64
	names bool // the person
}

// hears lets the alerts of a room know a message, and notes whether it calls the person.
func (r *room) hears(m unjudged) {
	alarm := false
	if m.Seq > r.judged {
		r.state.Hear(m.Message, r.people[m.Sender])
		alarm = slices.ContainsFunc(r.state.Waiting(), func(a alerts.Alert) bool { return a.Seq == m.Seq })
	}
	if alarm || m.names {
		r.called = callOf(r, m.Message, m.place, alarm)
	}
}
