package api

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
)

// This file adapts responses to memberships that are limited to some topics, and to older clients that don't know about
// such limits.

// hasFeature reports whether a request lists a feature in protocol.FeaturesHeader.
func hasFeature(h http.Header, feature string) bool {
	return slices.ContainsFunc(strings.Split(strings.Join(h.Values(protocol.FeaturesHeader), ","), ","),
		func(s string) bool { return strings.TrimSpace(s) == feature })
}

// topicTarget returns the authorization target of a request that honors topic limits, and that reads the given topic
// filters.
func (c *caller) topicTarget(id bus.RoomID, reads ...string) target {
	t := c.roomTarget(id, bus.UserKey{})
	t.honorsTopicLimits = true
	t.readFilters = reads
	return t
}

// wholeRoomError returns the error for a member who is limited to some topics and attempts something that needs the
// whole room.
func wholeRoomError(id bus.RoomID) error {
	return bus.E(bus.Forbidden, "you are limited to some topics of room %s, but using its files and hooks requires access to the whole room", id).
		WithHint("unibusctl room members %s", id)
}

// requireTopicsFeature returns an error if the caller is limited to some topics of a room, and their client is too old
// for that.
func (c *caller) requireTopicsFeature(id bus.RoomID) error {
	if c.knowsTopics || c.roomTarget(id, bus.UserKey{}).topicLimits == nil {
		return nil
	}
	return bus.E(bus.Forbidden, "you are limited to some topics of room %s, and this client is too old to support topic permissions", id).
		WithHint("upgrade the client; if you wrote your own HTTP client, send the header %s: %s", protocol.FeaturesHeader, protocol.TopicsFeature)
}

// visibleRole returns the role to show for a membership that is limited to topics. An older client gets bus.LimitedRole
// instead of the real role, which it would copy without the limits, into an access file or another room.
func (c *caller) visibleRole(role bus.RoomRole, topics *bus.TopicPermissions) bus.RoomRole {
	if topics == nil || role == "" || c.knowsTopics {
		return role
	}
	return bus.LimitedRole
}

// visibleMembers adapts a room's member list, in place, to what the caller may see and their client understands. A
// caller who is limited to some topics doesn't see other members' topic limits or the names of webhooks, because both
// reveal topics.
func (c *caller) visibleMembers(id bus.RoomID, members []bus.MemberInfo) []bus.MemberInfo {
	isLimited := !c.isAdminOrAuditor() && access.TopicsOf(c.state, id, c.key) != nil
	for i := range members {
		m := &members[i]
		m.Role = c.visibleRole(m.Role, m.Topics)
		m.Afterwards = c.visibleRole(m.Afterwards, m.Topics) // the role after a temporary membership expires
		if isLimited && m.Topics != nil && m.SignPub != c.key {
			m.Topics = &bus.TopicPermissions{} // shows that the member is limited, but not to which topics
		}
		if m.Kind().IsHook() && c.hidesHookName(m.SignPub) {
			m.Hook = bus.HookName(m.Handle) // show the hook's generated username instead
		}
	}
	return members
}

// hidesHookName reports whether hookKey belongs to a webhook whose name must be hidden from the caller. A hook's name
// is its topic by default, so a member who is limited to some topics sees only the names of hooks whose topic they may
// read.
func (c *caller) hidesHookName(hookKey bus.UserKey) bool {
	u, _, _ := c.state.User(hookKey)
	if !u.Kind().IsHook() || c.isAdminOrAuditor() {
		return false
	}
	return !access.TopicsOf(c.state, u.Hook.Room, c.key).MaySubscribe(cmp.Or(u.Hook.Topic, string(u.Hook.Name)))
}

// visibleGrants adapts the roles in a user's rooms, in place, for older clients that don't know topic limits.
func (c *caller) visibleGrants(rooms []bus.RoomGrant) []bus.RoomGrant {
	for i, g := range rooms {
		rooms[i].Role = c.visibleRole(g.Role, g.Topics)
	}
	return rooms
}

// visibleInvites adapts invites, in place, for a caller whose client is too old to know topic limits or auditors. Such
// a client sees a placeholder role for a room with topic limits, and an auditor as a member.
func (c *caller) visibleInvites(invites []bus.InviteInfo) []bus.InviteInfo {
	for i := range invites {
		rooms := slices.Clone(invites[i].Rooms) // the original may be shared with the in-memory access records
		for j, r := range rooms {
			rooms[j].Role = c.visibleRole(r.Role, r.Topics)
		}
		invites[i].Rooms = rooms
		invites[i] = c.visibleInviteRole(invites[i])
	}
	return invites
}
