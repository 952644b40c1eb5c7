package client

import (
	"cmp"
	"context"
	"net/http"

	"unibus.internal/bus"
)

// CreateRoom creates a room. It is not retried: after a lost response, a Conflict would not show who
// has created the room.
func (c *Client) CreateRoom(ctx context.Context, r bus.NewRoom) (bus.Change, error) {
	in := nonZeroParams("owner", r.Owner, "durable", r.Durable, "encrypted", r.Encrypted, "description", r.Description,
		"retention", r.Retention)
	in["room"] = r.Room
	if r.RestrictQueues {
		in["restrict_queues"] = true
	}
	return postOnce[bus.Change](ctx, c, pathOf("/v1/rooms"), in)
}

// Rooms returns one page of rooms. next is the value of RoomQuery.After for the next
// page, and empty on the last page.
func (c *Client) Rooms(ctx context.Context, q bus.RoomQuery) (rooms []bus.RoomInfo, next string, err error) {
	out, err := getJSON[struct {
		Rooms []bus.RoomInfo
		Next  string
	}](ctx, c, pathOf("/v1/rooms").withQuery("all", q.All, "after", q.After, "limit", q.Limit))
	return out.Rooms, out.Next, err
}

// AllRooms returns all rooms that q selects, from all pages.
func (c *Client) AllRooms(ctx context.Context, q bus.RoomQuery) ([]bus.RoomInfo, error) {
	q.Limit = cmp.Or(q.Limit, maxPageSize)
	return readAllPages(&q.After, func() ([]bus.RoomInfo, string, error) { return c.Rooms(ctx, q) })
}

// Room returns a room with its members. It returns NotFound if the caller is neither
// in the room nor an admin.
func (c *Client) Room(ctx context.Context, id bus.RoomID) (bus.RoomDetail, error) {
	out, err := getJSON[struct{ Room bus.RoomDetail }](ctx, c, roomPath(id))
	return out.Room, err
}

// PatchRoom changes the description of a room, or how much a durable room stores. If
// it is to store less, the oldest messages are deleted at once. If p has a revision,
// the change is retried, and a Conflict can mean that the first attempt has succeeded.
func (c *Client) PatchRoom(ctx context.Context, id bus.RoomID, p bus.RoomPatch) (bus.Change, error) {
	in := nonZeroParams("description", p.Description, "durable", p.Durable, "retention", p.Retention, "grant_to",
		p.GrantTo, "restrict_queues", p.RestrictQueues)
	return patchRecord(ctx, c, roomPath(id), in, p.Revision)
}

// ArchiveRoom closes a room permanently. If purge is true, its stored messages are deleted. Otherwise
// those who were members at the end can still read them. It is retried.
func (c *Client) ArchiveRoom(ctx context.Context, id bus.RoomID, purge bool) (bus.Change, error) {
	messages := ""
	if purge {
		messages = "purge"
	}
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, roomPath(id).withQuery("messages", messages), nil)
}
