package cmdutil

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// OwnersAndUser returns a list of a room's members that includes at least its owners and the given user. Through the
// API, the other members are left out, because a room can have thousands.
func OwnersAndUser(ctx context.Context, b Backend, id bus.RoomID, user string, includeFormer bool) ([]bus.MemberInfo, error) {
	if api, ok := b.(*client.Client); ok {
		return api.FindMembers(ctx, id, client.MemberQuery{User: user, Owners: true, All: includeFormer})
	}
	return b.Members(ctx, id, includeFormer)
}

// FindMember returns user's entry if the user is a current or invited member, and otherwise the zero value. It skips
// entries for the user's revoked keys.
func FindMember(members []bus.MemberInfo, user string) bus.MemberInfo {
	for _, m := range members {
		isLive := m.Status == bus.Present || m.Status == bus.Invited
		if isLive && m.UserStatus != bus.Revoked && MemberMatches(m, user) {
			return m
		}
	}
	return bus.MemberInfo{}
}

// MemberMatches reports whether user is the member's username or public key.
func MemberMatches(m bus.MemberInfo, user string) bool {
	return string(m.Handle) == user || m.SignPub.NKey() == user || m.SignPub.Hex() == user
}

// StatusExpired is the displayed status of an active user whose expiry time has passed.
const StatusExpired = "expired"
