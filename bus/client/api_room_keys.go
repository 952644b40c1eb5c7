package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// epochsPerPage is how many epochs (generations of a room's key) one request asks for.
const epochsPerPage = 32

// RoomKeys returns one page of an encrypted room's epochs (key generations), starting after the given epoch. It does
// not verify the response; the Keys type does.
func (c *Client) RoomKeys(ctx context.Context, id bus.RoomID, after uint64) (bus.RoomKeys, error) {
	return c.FormerRoomKeys(ctx, id, bus.UserKey{}, after)
}

// FormerRoomKeys is like RoomKeys, but returns the room keys that were encrypted for former, a previous identity key of
// the caller.
func (c *Client) FormerRoomKeys(ctx context.Context, id bus.RoomID, former bus.UserKey, after uint64) (bus.RoomKeys, error) {
	query := url.Values{"after": {strconv.FormatUint(after, 10)}, "limit": {strconv.Itoa(epochsPerPage)}}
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

// NewEpoch uploads the next epoch (key generation) of an encrypted room. roster is the signed member list, and
// envelopes holds the new key, encrypted for each member. Keys.Rekey creates both. The request is retried if its
// response is lost, which is safe because the same roster identifies the same epoch.
func (c *Client) NewEpoch(ctx context.Context, id bus.RoomID, roster []byte, envelopes [][]byte) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, roomPath(id).join("/epochs"),
		apibody.NewEpoch{Roster: roster, Envelopes: envelopes})
}

// GrantKeys uploads, for one member, the encrypted room keys from before they joined. Keys.Grant creates its arguments.
// The request is retried if its response is lost.
func (c *Client) GrantKeys(ctx context.Context, id bus.RoomID, user bus.UserKey, granted []bus.GrantedKey) (bus.Change, error) {
	var in apibody.GrantKeys
	if granted != nil {
		in.Envelopes = make([]apibody.GrantedKey, len(granted))
	}
	for i, key := range granted {
		in.Envelopes[i] = apibody.GrantedKey(key)
	}
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, roomPath(id).join("/keys/"+user.NKey()), in)
}
