package client

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// AddUserWith is like AddUser, and in the same write marks the user as a machine and grants them application accounts.
//
// A node of an earlier release can't do that, so it gets one request for each part. If one of those fails, the user
// keeps the earlier parts.
func (c *Client) AddUserWith(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role, setup bus.UserSetup) (bus.Change, error) {
	in := apibody.AddUser{
		SignPub: apibody.PublicKey(key.Hex()), Handle: handle, Role: role, Machine: setup.Machine, DisableKey: setup.DisableKey,
	}
	for _, g := range setup.Grants {
		in.Grants = append(in.Grants, apibody.InitialGrant{Account: g.Account, Grant: grantBody(g.Change)})
	}

	added, err := postOnce[bus.Change](ctx, c, pathOf("/v1/users"), in)
	if reason, _ := bus.ReasonOf(err); reason == bus.ReasonUnknownField {
		return c.addUserInParts(ctx, key, handle, role, setup)
	}
	return added, err
}

// addUserInParts returns the result of its last request, whose confirmation covers the earlier ones.
func (c *Client) addUserInParts(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role, setup bus.UserSetup) (bus.Change, error) {
	result, err := c.AddUser(ctx, key, handle, role)
	if err != nil {
		return result, err
	}

	if setup.Machine || setup.DisableKey {
		result, err = c.PatchUser(ctx, key.NKey(), bus.UserPatch{Machine: &setup.Machine, DisableKey: setup.DisableKey})
		if err != nil {
			return result, err
		}
	}
	for _, g := range setup.Grants {
		result, err = c.GrantAccount(ctx, g.Account, key.NKey(), g.Change)
		if err != nil {
			return result, err
		}
	}
	return result, nil
}
