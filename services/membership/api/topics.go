package api

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file adapts responses to memberships that are limited to some topics, and to clients that do not know of them.

// hasFeature reports whether a request lists a feature in bus.FeaturesHeader.
func hasFeature(h http.Header, feature string) bool {
	return slices.ContainsFunc(strings.Split(strings.Join(h.Values(bus.FeaturesHeader), ","), ","),
		func(s string) bool { return strings.TrimSpace(s) == feature })
}

// topicTarget returns the authorization target of a request that obeys topic permissions, and reads the given filters.
func (c *caller) topicTarget(id bus.RoomID, reads ...string) target {
	t := c.roomTarget(id, bus.UserKey{})
	t.honorsTopicLimits = true
	t.readFilters = reads
	return t
}

func wholeRoomError(id bus.RoomID) error {
	return bus.E(bus.Forbidden, "you are limited to some topics of room %s, but using its files and hooks requires access to the whole room", id).
		WithHint("unibusctl room members %s", id)
}

// requireTopicsFeature returns an error if the caller is limited in a room, and their client cannot work with that.
func (c *caller) requireTopicsFeature(id bus.RoomID) error {
	if c.knowsTopics || c.roomTarget(id, bus.UserKey{}).topicLimits == nil {
		return nil
	}
	return bus.E(bus.Forbidden, "you are limited to some topics of room %s, and this client is too old to support topic permissions", id).
		WithHint("upgrade the client; if you wrote your own HTTP client, send the header %s: %s", bus.FeaturesHeader, bus.TopicsFeature)
}

// visibleRole returns the role to show for a membership with these topics. An older client would copy a known role
// without the limits, into an access file or another room.
func (c *caller) visibleRole(role bus.RoomRole, topics *bus.TopicPermissions) bus.RoomRole {
	if topics == nil || role == "" || c.knowsTopics {
		return role
	}
	return bus.LimitedRole
}

// visibleMembers adapts members to the caller. A limited caller does not see the patterns of others, or the names of
// hooks, because both name topics.
func (c *caller) visibleMembers(id bus.RoomID, members []bus.MemberInfo) []bus.MemberInfo {
	isLimited := !c.isAdminOrAuditor() && access.TopicsOf(c.state, id, c.key) != nil
	for i := range members {
		m := &members[i]
		m.Role = c.visibleRole(m.Role, m.Topics)
		m.Afterwards = c.visibleRole(m.Afterwards, m.Topics)
		if isLimited && m.Topics != nil && m.SignPub != c.key {
			m.Topics = &bus.TopicPermissions{}
		}
		if m.Kind().IsHook() && c.hidesHookName(m.SignPub) {
			m.Hook = bus.HookName(m.Handle)
		}
	}
	return members
}

// hidesHookName reports whether the caller must see the handle of the hook with key k in place of its name, which is the hook's
// topic by default. A limited member sees the names only of hooks whose topic they may read.
func (c *caller) hidesHookName(k bus.UserKey) bool {
	u, _, _ := c.state.User(k)
	if !u.Kind().IsHook() || c.isAdminOrAuditor() {
		return false
	}
	return !access.TopicsOf(c.state, u.Hook.Room, c.key).MaySubscribe(cmp.Or(u.Hook.Topic, string(u.Hook.Name)))
}

// visibleGrants adapts the rooms of a user to the caller.
func (c *caller) visibleGrants(rooms []bus.RoomGrant) []bus.RoomGrant {
	for i, g := range rooms {
		rooms[i].Role = c.visibleRole(g.Role, g.Topics)
	}
	return rooms
}

// visibleInvites adapts the rooms of invites to the caller.
func (c *caller) visibleInvites(invites []bus.InviteInfo) []bus.InviteInfo {
	for i := range invites {
		rooms := slices.Clone(invites[i].Rooms) // they may belong to a record in the View
		for j, r := range rooms {
			rooms[j].Role = c.visibleRole(r.Role, r.Topics)
		}
		invites[i].Rooms = rooms
		invites[i] = c.visibleInviteRole(invites[i])
	}
	return invites
}
