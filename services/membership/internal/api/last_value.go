package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
)

type lastMessageQuery struct {
	roomPath
	Topic string `query:"topic" doc:"The topic, without wildcards. This parameter is required."`
}

func (q *lastMessageQuery) check(*caller) error {
	_, err := bus.ParseTopic(q.Topic)
	return err
}

func (q *lastMessageQuery) target(c *caller) target { return c.topicTarget(q.Room, q.Topic) }

type lastMessageResponse struct {
	Room     bus.RoomID          `json:"room" doc:"The ID of the room that the message was read from."`
	Messages []bus.StoredMessage `json:"messages" doc:"The newest message on the topic, or an empty list if there is none."`
}

// lastMessage returns the newest stored message on one topic of a durable room. The list in the response is empty if
// there is none.
func (a *api) lastMessage(ctx context.Context, c *caller, in *lastMessageQuery) (lastMessageResponse, error) {
	out := lastMessageResponse{Room: in.Room, Messages: []bus.StoredMessage{}}
	room, _, ok := c.state.Room(in.Room)
	switch {
	case !ok:
		return out, roomNotFound(in.Room)
	case !room.Durable:
		return out, change.NotDurableError(in.Room)
	case room.Purged: // the room's messages have been deleted
		return out, nil
	}

	message, err := a.recorder.Last(ctx, in.Room, in.Topic)
	if message != nil {
		out.Messages = append(out.Messages, *message)
	}
	return out, err
}

func lastMessageOperation() operation {
	return queryOperation(route.Spec{
		ID: "lastMessage", Method: http.MethodGet, Path: "/v1/rooms/{room}/last", Tag: "rooms",
		Summary: "Read the newest message on a topic",
		Detail: "Available to the room's members. A topic is a label on a message, such as `deploy.web`. " +
			"Pass it in the `topic` query parameter. Returns a list " +
			"containing the newest stored message on the topic from any sender, or an empty list. The result is never " +
			"older than a publish that was acknowledged before this request. " + notFoundNote,
		Response: lastMessageResponse{"ops", []bus.StoredMessage{exampleMessage}},
		Errors:   []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
	}, roomMessages, (*api).lastMessage)
}
