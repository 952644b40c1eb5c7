package main

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// ownersAndUser returns at least the owners of a room and the entries of one user, as backend.Members does. Over the API it
// leaves out the other members, of whom a room can have thousands.
func ownersAndUser(ctx context.Context, b backend, id bus.RoomID, user string, all bool) ([]bus.MemberInfo, error) {
	if api, ok := b.(*client.Client); ok {
		return api.FindMembers(ctx, id, client.MemberQuery{User: user, Owners: true, All: all})
	}
	return b.Members(ctx, id, all)
}
