package cmdutil

import (
	"context"
	"time"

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

// MemberFlags returns the flags of "unibusctl room add" that give exactly this role, expiry and topic limits, for use
// in a hint. until and topics may be nil.
func MemberFlags(role bus.RoomRole, until *time.Time, topics *bus.TopicPermissions) []string {
	flags := []string{"--role", string(role)}
	if until != nil {
		flags = append(flags, "--expires", until.UTC().Format(time.RFC3339))
	}
	if topics == nil {
		return flags
	}

	for _, pattern := range topics.Subscribe {
		flags = append(flags, "--subscribe", pattern)
	}
	for _, pattern := range topics.Publish {
		flags = append(flags, "--publish", pattern)
	}
	return flags
}
