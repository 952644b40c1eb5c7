package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"unibus.internal/bus"
)

// RoomKeys returns one page of the key epochs of an encrypted room, beginning after the given epoch.
// The response is not verified. Keys verifies it.
func (c *Client) RoomKeys(ctx context.Context, id bus.RoomID, after uint64) (bus.RoomKeys, error) {
	return c.FormerRoomKeys(ctx, id, bus.UserKey{}, after)
}

// FormerRoomKeys is RoomKeys with the envelopes for a key that the caller has replaced.
func (c *Client) FormerRoomKeys(ctx context.Context, id bus.RoomID, former bus.UserKey, after uint64) (bus.RoomKeys, error) {
	query := url.Values{"after": {strconv.FormatUint(after, 10)}, "limit": {"32"}}
	if former != (bus.UserKey{}) {
		query.Set("former", former.NKey())
	}
	out, err := getJSON[struct{ Keys bus.RoomKeys }](ctx, c, roomPath(id).join("/keys?"+query.Encode()))
	return out.Keys, err
}

// MemberKeys returns the active members of a room with their encryption keys. The response is not
// verified.
func (c *Client) MemberKeys(ctx context.Context, id bus.RoomID) ([]bus.MemberKey, error) {
	out, err := getJSON[struct{ Members []bus.MemberKey }](ctx, c, roomPath(id).join("/encryption-keys"))
	return out.Members, err
}

// NewEpoch starts the next key epoch of an encrypted room. Keys.Rekey creates its arguments: the
// signed roster, and the new key, encrypted for each member. It is retried, because the same list
// stands for the same epoch.
func (c *Client) NewEpoch(ctx context.Context, id bus.RoomID, roster []byte, envelopes [][]byte) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, roomPath(id).join("/epochs"),
		map[string]any{"roster": roster, "envelopes": envelopes})
}

// GrantKeys gives a member the keys of epochs from before they joined. Keys.Grant
// creates its arguments. It is retried.
func (c *Client) GrantKeys(ctx context.Context, id bus.RoomID, user bus.UserKey, granted []bus.GrantedKey) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, roomPath(id).join("/keys/"+user.NKey()),
		map[string]any{"envelopes": granted})
}
