package client

import (
	"cmp"
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// These methods let an admin configure the queues of any room without being a member. Owners use Room.CreateQueue.

func queueSettingsPath(room bus.RoomID, queue string) apiPath {
	base := roomPath(room)
	queue, err := bus.ParseQueueName(queue)
	return apiPath{base.path + "/queue-settings/" + queue, cmp.Or(base.err, err)}
}

// QueueSettings returns the queues of a durable room, sorted by name. Admins and auditors may call it.
func (c *Client) QueueSettings(ctx context.Context, room bus.RoomID) ([]bus.ConfiguredQueue, error) {
	out, err := getJSON[struct{ Queues []bus.ConfiguredQueue }](ctx, c, roomPath(room).join("/queue-settings"))
	return out.Queues, err
}

// ConsumerUsage counts the consumers and queues of all rooms, and returns them with their limits. It queries every
// durable room, and fails if one doesn't respond. Admins and auditors may call it.
func (c *Client) ConsumerUsage(ctx context.Context) (bus.ConsumerUsage, error) {
	return getJSON[bus.ConsumerUsage](ctx, c, pathOf("/v1/consumer-usage"))
}

// SetQueue creates a work queue, or updates an existing one without changing its position. If fromNow is true, a new
// queue skips the jobs already stored in the room. already is true if nothing needed to change.
func (c *Client) SetQueue(ctx context.Context, room bus.RoomID, queue string, s bus.QueueSettings, fromNow bool) (already bool, err error) {
	body := apibody.SetQueue{QueueSettings: s, FromNow: fromNow}
	out, err := sendIdempotent[struct{ Already bool }](ctx, c, http.MethodPut, queueSettingsPath(room, queue), body)
	return out.Already, err
}

// RemoveQueue deletes a queue and its position. Without force it returns a bus.Conflict error if the queue has
// unfinished jobs. already is true if there was no such queue.
func (c *Client) RemoveQueue(ctx context.Context, room bus.RoomID, queue string, force bool) (already bool, err error) {
	to := queueSettingsPath(room, queue).withQuery("force", force)
	out, err := sendIdempotent[struct{ Already bool }](ctx, c, http.MethodDelete, to, nil)
	return out.Already, err
}
