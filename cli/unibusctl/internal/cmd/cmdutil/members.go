package cmdutil

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// OwnersAndUser returns at least the owners of a room and the entries of one user, as backend.Members does. Over the API it
// leaves out the other members, of whom a room can have thousands.
func OwnersAndUser(ctx context.Context, b Backend, id bus.RoomID, user string, all bool) ([]bus.MemberInfo, error) {
	if api, ok := b.(*client.Client); ok {
		return api.FindMembers(ctx, id, client.MemberQuery{User: user, Owners: true, All: all})
	}
	return b.Members(ctx, id, all)
}

// FindMember returns the entry of a current or invited member, and the zero value for anyone else. The entries of the user's
// revoked keys say nothing about the user.
func FindMember(members []bus.MemberInfo, user string) bus.MemberInfo {
	for _, m := range members {
		isLive := m.Status == bus.Present || m.Status == bus.Invited
		if isLive && m.UserStatus != bus.Revoked && MemberMatches(m, user) {
			return m
		}
	}
	return bus.MemberInfo{}
}

func MemberMatches(m bus.MemberInfo, user string) bool {
	return string(m.Handle) == user || m.SignPub.NKey() == user || m.SignPub.Hex() == user
}

// StatusExpired is the displayed status of an active user whose expiry time has passed.
const StatusExpired = "expired"
