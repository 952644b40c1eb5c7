package ui

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// usersPage is what an admin sees on the users page: all users, who is connected, and
// open invites.
type usersPage struct {
	Headline string      `json:"say"`
	Users    []userRow   `json:"users"`
	Missing  []string    `json:"missing"` // servers that did not answer, so that their connections are unknown
	Invites  []inviteRow `json:"invites"` // open invites
}

type userRow struct {
	bus.UserInfo
	Connections []connection `json:"on"`
}

type connection struct {
	Server  string    `json:"server"`
	Address string    `json:"address"`
	Since   time.Time `json:"since"`
	Client  string    `json:"client"` // the name that the client gives itself
}

// userLists holds the API responses that the users and fleets pages are built from.
type userLists struct {
	users       []bus.UserInfo
	invites     []bus.InviteInfo
	connections bus.ConnectionList
}

// loadUserLists fetches all users, invites and connections.
func (s *server) loadUserLists(ctx context.Context) (lists userLists, err error) {
	if lists.users, err = s.API.AllUsers(ctx, bus.UserQuery{}); err != nil {
		return lists, err
	}
	if lists.invites, err = s.API.Invites(ctx); err != nil {
		return lists, err
	}
	lists.connections, err = s.API.Connections(ctx, bus.ConnectionQuery{})
	return lists, err
}

// loadUsersPage returns the users who are not revoked, their connections, and the open
// invites.
func (s *server) loadUsersPage(ctx context.Context) (any, error) {
	lists, err := s.loadUserLists(ctx)
	if err != nil {
		return nil, err
	}

	now := s.now()
	connectionsOf := map[bus.UserKey][]connection{}
	for _, c := range lists.connections.Connections {
		connectionsOf[c.SignPub] = append(connectionsOf[c.SignPub], connection{
			Server: c.Server, Address: c.Address, Since: c.Since,
			Client: term.Printable(c.Name),
		})
	}

	page := usersPage{Users: []userRow{}, Missing: append([]string{}, lists.connections.Missing...), Invites: []inviteRow{}}
	for _, u := range lists.users {
		if u.Status != bus.Revoked {
			page.Users = append(page.Users, userRow{UserInfo: u, Connections: connectionsOf[u.SignPub]})
		}
	}
	slices.SortFunc(page.Users, func(a, b userRow) int {
		// Sort people before machines, and ordinary users before webhooks.
		return cmp.Or(comparePeopleFirst(a.Machine, b.Machine), cmp.Compare(a.Hook, b.Hook),
			cmp.Compare(a.Handle, b.Handle))
	})

	for _, invite := range lists.invites {
		if isInviteOpen(invite, now) {
			page.Invites = append(page.Invites, describeInvite(invite, now))
		}
	}

	page.Headline = usersHeadline(page.Users, now)
	return page, nil
}

// usersHeadline returns the headline of the users page, which counts the active people and machine users, and how many
// of them are connected.
func usersHeadline(users []userRow, now time.Time) string {
	var people, machines struct{ active, connected int }
	for _, u := range users {
		isExpired := u.ExpiresAt != nil && !now.Before(*u.ExpiresAt)
		if !u.Kind().MayConnect() || u.Status != bus.Active || isExpired {
			continue
		}
		group := &people
		if u.Machine {
			group = &machines
		}
		group.active++
		if len(u.Connections) > 0 {
			group.connected++
		}
	}

	headline := fmt.Sprintf("%s, %d connected", plural(people.active, "active user"), people.connected)
	if machines.active > 0 {
		headline += fmt.Sprintf("; %s, %d connected", plural(machines.active, "machine"), machines.connected)
	}
	return headline
}

// suggestUsernames returns usernames for autocompletion, people first. Admins and auditors get all active users, and
// others get those who share a room with them.
func (s *server) suggestUsernames(ctx context.Context) []string {
	isMachine := map[string]bool{} // by username
	if s.manager.isAdminOrAuditor() {
		all, _ := s.API.AllUsers(ctx, bus.UserQuery{}) // on error there are just fewer suggestions
		for _, u := range all {
			if u.Kind().MayConnect() && u.Status == bus.Active && !u.Expired {
				isMachine[string(u.Handle)] = u.Machine
			}
		}
	}

	s.manager.mu.Lock()
	defer s.manager.mu.Unlock()
	for _, r := range s.manager.rooms {
		for _, m := range r.members {
			if m.Kind().MayJoinRooms() && m.UserStatus == bus.Active && !m.Expired {
				isMachine[string(m.Handle)] = m.Machine
			}
		}
	}

	return slices.SortedFunc(maps.Keys(isMachine), func(a, b string) int {
		return cmp.Or(comparePeopleFirst(isMachine[a], isMachine[b]), cmp.Compare(a, b))
	})
}

// loadConnectedUsers returns who is connected to each node, each user once.
func (s *server) loadConnectedUsers(ctx context.Context) (any, error) {
	list, err := s.API.Connections(ctx, bus.ConnectionQuery{})
	if err != nil {
		return nil, err
	}
	return s.monitor.usersByNode(list.Connections), nil
}

// ownAccessPage is what a non-admin sees on the users page: their own rooms and quota.
type ownAccessPage struct {
	bus.UserDetail
	Headline       string                   `json:"say"`
	OtherMembers   map[bus.RoomID][]string  `json:"with"`  // handles of the other members; a missing room was not requested
	Until          map[bus.RoomID]time.Time `json:"until"` // expiry of the user's temporary memberships
	Quota          bus.Budget               `json:"budget"`
	RotateCommands []string                 `json:"rekey"` // commands that replace the user's key
}

// maxRoomsQueried is the maximum number of rooms that a view queries if it needs one API request per room.
const maxRoomsQueried = 40

// loadOwnAccess returns the user's own details and quota and, for up to maxRoomsQueried of their rooms, the other
// members and when the user's membership expires.
func (s *server) loadOwnAccess(ctx context.Context) (any, error) {
	me, err := s.API.Me(ctx)
	if err != nil {
		return nil, err
	}

	page := ownAccessPage{
		UserDetail: me, OtherMembers: map[bus.RoomID][]string{}, Until: map[bus.RoomID]time.Time{},
		RotateCommands: s.RotateCommands(me.Handle),
	}
	if page.Quota, err = s.API.Budget(ctx); err != nil {
		return nil, err
	}

	for _, g := range me.Rooms[:min(len(me.Rooms), maxRoomsQueried)] {
		members, err := s.API.Members(ctx, g.Room, false /* include former members */)
		if err != nil {
			return nil, err
		}

		page.OtherMembers[g.Room] = []string{}
		slices.SortFunc(members, func(a, b bus.MemberInfo) int {
			return cmp.Or(comparePeopleFirst(a.Machine, b.Machine), cmp.Compare(a.DisplayName(), b.DisplayName()))
		})
		for _, m := range members {
			switch {
			case m.Status != bus.Present || m.UserStatus == bus.Revoked: // skip
			case m.SignPub != me.SignPub:
				page.OtherMembers[g.Room] = append(page.OtherMembers[g.Room], m.DisplayName())
			case m.ExpiresAt != nil:
				page.Until[g.Room] = *m.ExpiresAt
			}
		}
	}

	page.Headline = "You are in " + plural(len(me.Rooms), "room") + "."
	return page, nil
}
