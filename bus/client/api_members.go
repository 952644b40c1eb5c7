package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

// Members returns the members of a room. If gone is true, the list includes former
// members.
func (c *Client) Members(ctx context.Context, id bus.RoomID, gone bool) ([]bus.MemberInfo, error) {
	out, err := getJSON[struct{ Members []bus.MemberInfo }](ctx, c, roomPath(id).join("/members").withQuery("all", gone))
	return out.Members, err
}

// SetMember adds a user to a room or changes their role. If the caller is not an admin, a user who is not in the room
// is only invited, and Change.Invited is true. The user becomes a member by accepting. The request is retried if its
// response is lost.
func (c *Client) SetMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, error) {
	return c.AdmitMember(ctx, id, user, bus.MemberGrant{Role: role})
}

// AdmitMember adds a user to a room or changes their role, like SetMember, with more options in g. The membership can
// expire at a set time, and g can carry the result of Keys.Admission, which lets the user get an encrypted room's key.
// The request is retried if its response is lost.
func (c *Client) AdmitMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.Change, error) {
	in := nonZeroParams("expires_at", g.ExpiresAt, "admission", g.Admission, "asked", g.Asked)
	in["role"] = g.Role
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, memberPath(id, user), in)
}

// AcceptRoom accepts an invitation of the caller to a room. Me returns the open invitations. For an encrypted room, use
// Keys.Accept. To decline, call RemoveMember with the caller's own key. The request is retried if its response is lost.
func (c *Client) AcceptRoom(ctx context.Context, id bus.RoomID) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, roomPath(id).join("/accept"), nil)
}

// SetConsent sets which room invitations the caller accepts automatically: those sent by any of users, and those to any
// of rooms. It replaces the previous settings. Users are named by handle or key. The request is retried if its response
// is lost.
func (c *Client) SetConsent(ctx context.Context, users []string, rooms []bus.RoomID) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, pathOf("/v1/me/consent"),
		map[string]any{"users": append([]string{}, users...), "rooms": append([]bus.RoomID{}, rooms...)})
}

// RemoveMember removes a user from a room. Everybody may remove themselves. The request is retried if its response is
// lost.
func (c *Client) RemoveMember(ctx context.Context, id bus.RoomID, user string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, memberPath(id, user), nil)
}
