package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/api/route"
)

type respondersQuery struct {
	roomPath
	Topic string `query:"topic" doc:"The topic, without wildcards. This parameter is required."`
}

type respondersAnswer struct {
	Machines []responder `json:"machines"`
}

// responder is much shorter than bus.MemberInfo, because a client fetches this list before each request to many
// machines.
type responder struct {
	NKey   string     `json:"nkey" doc:"The public nkey of the machine user that may answer requests."`
	Handle bus.Handle `json:"handle" doc:"The username of the machine user that may answer requests."`
}

func (q *respondersQuery) check(*caller) error {
	_, err := bus.ParseTopic(q.Topic)
	return err
}

// listResponders returns the machine users that may respond to a request on a topic of a room: the active ones that can
// write in the room and read the topic, whether or not they are connected.
func (*api) listResponders(_ context.Context, c *caller, in *respondersQuery) (respondersAnswer, error) {
	out := respondersAnswer{[]responder{}}
	if access.TopicsOf(c.state, in.Room, c.key) != nil { // the list would reveal the topics of other members
		return out, bus.E(bus.Forbidden, "you are limited to some topics of room %s, and cannot see which machines may respond", in.Room).
			WithHint("unibusctl request %s %s --count 0", in.Room, in.Topic)
	}

	for _, m := range c.state.Members(in.Room) {
		u, _, _ := c.state.User(m.User)
		if u.Kind().MustRespond() && u.ActiveAt(c.state.Now) && m.Status == bus.Present && m.Role.MayPublish() &&
			m.Topics.Expand(u.Handle).MaySubscribe(in.Topic) {
			out.Machines = append(out.Machines, responder{m.User.NKey(), u.Handle})
		}
	}
	return out, nil
}

// responderOperations returns the route for the machines that may respond to a live request.
func responderOperations() []operation {
	return []operation{
		readOperation(route.Spec{
			ID: "listResponders", Method: http.MethodGet, Path: "/v1/rooms/{room}/responders", Tag: "rooms",
			Summary: "List the machine users that can answer a request on a topic",
			Detail: "Available to admins, auditors and room members who aren't restricted to some of the room's topics " +
				"(message labels). Pass a topic in the `topic` query parameter. " +
				"Returns the active machine users (service accounts) that are allowed both to receive " +
				"requests on that topic and to publish replies in the room, whether or not they are connected.",
			Response: respondersAnswer{[]responder{{exampleMember.NKey, "web-1"}}},
			Errors:   []int{http.StatusForbidden, http.StatusNotFound},
		}, memberList, (*api).listResponders),
	}
}
