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

// requestTopicTokens is the number of tokens in request.ROOM.HANDLE.TIME.IS.
const requestTopicTokens = 5

// PagedHeader is the header that lists the handles of the users whom the pager has notified, separated by commas.
const PagedHeader = bus.HeaderPrefix + "Called"

// applyRequest applies the pager's message about an access request.
func (s *State) applyRequest(m client.Message, topic []string) {
	id := strings.Join(topic[:requestTopicTokens-1], ".")
	status := topic[requestTopicTokens-1]
	if i := slices.IndexFunc(s.open, func(a Alert) bool { return a.id == id }); i >= 0 {
		s.open = slices.Delete(s.open, i, i+1)
	}
	if status == requestClosed {
		return
	}
	line, _, _ := strings.Cut(string(m.Data), "\n")
	s.insert(Alert{
		Seq: m.Seq, At: m.Time, Text: line, Room: bus.RoomID(topic[1]),
		AutoGranted: status == requestAutoGranted, id: id, topic: m.Topic,
	})
}

// RequestMessages returns the messages that the pager must publish so that its room reflects the access requests in all.
// owners returns a room's owners as comma-separated handles.
func (s *State) RequestMessages(all []bus.AccessRequestInfo, owners func(bus.RoomID) string) (out []client.OutgoingMessage) {
	current := map[string]bool{}
	for _, r := range all {
		id := fmt.Sprintf("%s.%s.%s.%d", topicRequest, r.Room, r.Handle, r.At.UnixMilli())
		current[id] = true
		if slices.ContainsFunc(s.open, func(a Alert) bool { return a.id == id && a.AutoGranted == (r.Through != "") }) {
			continue
		}
		why := ""
		if r.Why != "" {
			why = ": " + r.Why
		}
		if r.Through == "" {
			text := fmt.Sprintf("%s asks to be %s of room %s for %s%s\n%s", r.Handle, r.Role, r.Room,
				bus.BriefDuration(time.Duration(r.Seconds)*time.Second), why,
				bus.Command("unibusctl room approve %s %s", r.Room, r.Handle))
			out = append(out, client.OutgoingMessage{Topic: id + "." + requestPending, Data: []byte(text)})
			continue
		}
		text := fmt.Sprintf("%s is %s of room %s until %s, as a member of %s%s", r.Handle, r.Role, r.Room,
			r.ExpiresAt.UTC().Format("15:04 UTC, 2 January"), r.Through, why)
		out = append(out, client.OutgoingMessage{
			Topic: id + "." + requestAutoGranted, Data: []byte(text),
			Header: nats.Header{PagedHeader: {owners(r.Room)}},
		})
	}
	for _, a := range s.open {
		if a.Room != "" && !current[a.id] {
			out = append(out, client.OutgoingMessage{Topic: a.id + "." + requestClosed, Data: []byte("no answer is needed any more")})
		}
	}
	return out
}
