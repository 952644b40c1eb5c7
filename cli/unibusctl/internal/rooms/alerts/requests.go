package alerts

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// Statuses of an access request, which are the last token of the message's topic.
const (
	requestPending     = "open" // pending: the room's owners are paged until one approves or denies
	requestAutoGranted = "in"   // granted without approval: the owners are only notified
	requestClosed      = "over"
)

// requestTopicTokens is the number of tokens in request.ROOM.HANDLE.TIME.STATUS.
const requestTopicTokens = 5

// PagedHeader is the header that lists the handles of the users whom the pager has notified, separated by commas.
const PagedHeader = bus.HeaderPrefix + "Called"

// applyRequest applies a message about an access request, which is tracked as an alert. The room's pager, the program
// that notifies people of alerts, publishes these messages. topic holds the tokens of
// request.ROOM.USERNAME.TIME.STATUS, and all but the last identify the request.
func (s *State) applyRequest(m client.Message, topic []string) {
	id := strings.Join(topic[:requestTopicTokens-1], ".")
	status := topic[requestTopicTokens-1]

	// Each message replaces the previous one about the same request.
	if i := slices.IndexFunc(s.open, func(a Alert) bool { return a.fullID == id }); i >= 0 {
		s.open = slices.Delete(s.open, i, i+1)
	}
	if status == requestClosed {
		return
	}

	line, _, _ := strings.Cut(string(m.Data), "\n")
	s.insert(Alert{
		Seq: m.Seq, At: m.Time, Text: line, Room: bus.RoomID(topic[1]),
		AutoGranted: status == requestAutoGranted, fullID: id, topic: m.Topic,
	})
}

// RequestMessages returns the messages that the pager must publish so that its room's alerts match requests, the
// current access requests. owners returns a room's owners as comma-separated usernames.
func (s *State) RequestMessages(requests []bus.AccessRequestInfo, owners func(bus.RoomID) string) (out []client.OutgoingMessage) {
	current := map[string]bool{}
	for _, r := range requests {
		id := fmt.Sprintf("%s.%s.%s.%d", topicRequest, r.Room, r.Handle, r.At.UnixMilli())
		current[id] = true

		// Skip requests that were already announced. r.Through is set if the request was granted automatically.
		if slices.ContainsFunc(s.open, func(a Alert) bool { return a.fullID == id && a.AutoGranted == (r.Through != "") }) {
			continue
		}

		reason := ""
		if r.Why != "" {
			reason = ": " + r.Why
		}

		// The request is waiting for an owner's approval.
		if r.Through == "" {
			text := fmt.Sprintf("%s asks to be %s of room %s for %s%s\n%s", r.Handle, r.Role, r.Room,
				bus.BriefDuration(time.Duration(r.Seconds)*time.Second), reason,
				bus.Command("unibusctl room approve %s %s", r.Room, r.Handle))
			out = append(out, client.OutgoingMessage{Topic: id + "." + requestPending, Data: []byte(text)})
			continue
		}

		// The request was granted automatically, so the owners are only notified.
		text := fmt.Sprintf("%s is %s of room %s until %s, as a member of %s%s", r.Handle, r.Role, r.Room,
			r.ExpiresAt.UTC().Format("15:04 UTC, 2 January"), r.Through, reason)
		out = append(out, client.OutgoingMessage{
			Topic: id + "." + requestAutoGranted, Data: []byte(text),
			Header: nats.Header{PagedHeader: {owners(r.Room)}},
		})
	}

	// Close the alerts whose requests no longer exist.
	for _, a := range s.open {
		if a.Room != "" && !current[a.fullID] { // only alerts about access requests have a Room
			out = append(out, client.OutgoingMessage{Topic: a.fullID + "." + requestClosed, Data: []byte("no answer is needed any more")})
		}
	}
	return out
}
