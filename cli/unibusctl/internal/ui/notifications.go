package ui

import (
	"slices"
	"strings"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/internal/wording"
)

// maxNotificationLength limits the text of a notification, in characters.
const maxNotificationLength = 100

// notification is a desktop notification for a new alert or a mention. Operating systems store notifications and
// sync them to other devices, so for an encrypted room it has no sender or text.
type notification struct {
	Position uint64 `json:"place"`
	Sender   string `json:"by,omitempty"`
	Text     string `json:"says,omitempty"`
	IsAlert  bool   `json:"alarm,omitempty"`
}

// newNotification returns the desktop notification for message m, which is at position in the room's message list. For
// an encrypted room it has no sender or text, because operating systems store and sync notifications.
func newNotification(r *room, m client.Message, position uint64, isAlert bool) *notification {
	n := &notification{Position: position, IsAlert: isAlert}
	if r.Encrypted() {
		return n
	}

	// Use only the text of a webhook message, without the original document.
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	line := []rune(wording.OneLine(string(text[:min(len(text), 10*maxNotificationLength)]))) // the first cut only limits the work for a huge message
	if len(line) > maxNotificationLength {
		line = append(line[:maxNotificationLength-1], '…')
	}

	n.Sender = r.members[m.Sender].DisplayName()
	n.Text = string(line)
	return n
}

// mentions reports whether text contains username as a word, ignoring case.
func mentions(text, username string) bool {
	words := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-.", r)
	})
	return username != "" && slices.ContainsFunc(words,
		func(w string) bool { return strings.Trim(w, ".-") == strings.ToLower(username) })
}

// pendingMessage is a message that may cause a notification or change an alert. It is queued until its sender is
// resolved.
type pendingMessage struct {
	client.Message
	position     uint64
	mentionsUser bool // the text mentions the user
}

// applyPending finishes handling a live message that had to wait until its sender was looked up. It updates the room's
// alert state with the message. If the message fires an urgent alert or mentions the user, it also sets the room's
// desktop notification.
func (r *room) applyPending(m pendingMessage) {
	firesUrgentAlert := false

	// The messages up to r.appliedSeq were read from storage at startup, and are already in the alert state. State
	// rooms, which keep only the newest message per sender and topic, aren't checked for alerts.
	if m.Seq > r.appliedSeq && !r.IsState() {
		// Apply changes the alert state, and returns the resulting events. Look for an urgent new alert among them.
		firesUrgentAlert = slices.ContainsFunc(r.alertState.Apply(m.Message, r.members[m.Sender]), func(e alerts.Event) bool {
			return e.Kind == alerts.Fired && e.Alert.ShouldPage(alerts.DefaultThreshold)
		})

		// A background replay may be building a new alert state from the room's older history. That will replace
		// r.alertState, so save the message for it to apply too.
		if r.replay != nil {
			r.replay.applied = append(r.replay.applied, m.Message)
		}
	}

	if firesUrgentAlert || m.mentionsUser {
		r.notification = newNotification(r, m.Message, m.position, firesUrgentAlert)
	}
}
