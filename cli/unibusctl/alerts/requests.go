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
	requestOpen = "open" // pending: the room's owners are paged until one approves or denies
	requestIn   = "in"   // granted without approval: the owners are only notified
	requestOver = "over"
)

// applyRequest applies the pager's message about an access request.
func (s *State) request(m client.Message, topic []string) {
	id, is := strings.Join(topic[:4], "."), topic[4]
	if i := slices.IndexFunc(s.open, func(a Alert) bool { return a.id == id }); i >= 0 {
		if !s.open[i].In {
			s.news = "It is over: " + s.open[i].Says
		}
		s.open = slices.Delete(s.open, i, i+1)
	}
	if is == requestOver {
		return
	}
	line, _, _ := strings.Cut(string(m.Data), "\n")
	s.add(Alert{Seq: m.Seq, At: m.Time, Says: line, Room: bus.RoomID(topic[1]), In: is == requestIn, id: id})
	s.tell(strings.Split(m.Header.Get(calledHeader), ","))
}

// RequestMessages returns the messages that the pager must publish so that the room reflects the current access
// requests. owners returns the owners of a room.
func (s *State) Requests(all []bus.AccessRequestInfo, owners func(bus.RoomID) []string) (out []client.Outgoing) {
	stands := map[string]bool{}
	for _, r := range all {
		id := fmt.Sprintf("%s.%s.%s.%d", topicRequest, r.Room, r.Handle, r.At.UnixMilli())
		stands[id] = true
		if slices.ContainsFunc(s.open, func(a Alert) bool { return a.id == id && a.In == (r.Through != "") }) {
			continue
		}
		why := ""
		if r.Why != "" {
			why = ": " + r.Why
		}
		if r.Through == "" {
			text := fmt.Sprintf("%s asks to be %s of room %s for %s%s\n%s", r.Handle, r.Role, r.Room, bus.BriefDuration(time.Duration(r.Seconds)*time.Second), why,
				bus.Command("unibusctl room approve %s %s", r.Room, r.Handle))
			out = append(out, client.Outgoing{Topic: id + "." + requestOpen, Data: []byte(text)})
			continue
		}
		text := fmt.Sprintf("%s is %s of room %s until %s, as a member of %s%s", r.Handle, r.Role, r.Room, r.ExpiresAt.UTC().Format("15:04 UTC, 2 January"), r.Through, why)
		out = append(out, client.Outgoing{Topic: id + "." + requestIn, Data: []byte(text), Header: nats.Header{calledHeader: {strings.Join(owners(r.Room), ",")}}})
	}
	for _, a := range s.open {
		if a.Room != "" && !stands[a.id] {
			out = append(out, client.Outgoing{Topic: a.id + "." + requestOver, Data: []byte("no answer is needed any more")})
		}
	}
	return out
}
