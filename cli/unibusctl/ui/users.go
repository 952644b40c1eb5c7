package ui

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/term"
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

// loadUsersPage returns the users who are not revoked, their connections, and the open
// invites.
func (s *server) loadUsersPage(ctx context.Context) (any, error) {
	users, err := s.API.AllUsers(ctx, bus.UserQuery{})
	if err != nil {
		return nil, err
	}
	invites, err := s.API.Invites(ctx)
	if err != nil {
		return nil, err
	}
	list, err := s.API.Connections(ctx, bus.ConnectionQuery{})
	if err != nil {
		return nil, err
	}
	on := map[bus.UserKey][]connection{}
	for _, c := range list.Connections {
		on[c.SignPub] = append(on[c.SignPub], connection{
			Server: c.Server, Address: c.Address, Since: c.Since,
			Client: term.Printable(c.Name),
		})
	}
	out := usersPage{Users: []userRow{}, Missing: append([]string{}, list.Missing...), Invites: []inviteRow{}}
	active, connected := map[bool]int{}, map[bool]int{} // by whether they are machines
	for _, u := range users {
		if u.Status == bus.Revoked {
			continue
		}
		p := userRow{UserInfo: u, Connections: on[u.SignPub]}
		out.Users = append(out.Users, p)
		if u.Kind().MayConnect() && u.Status == bus.Active && (u.ExpiresAt == nil || s.now().Before(*u.ExpiresAt)) {
			if active[u.Machine]++; len(p.Connections) > 0 {
				connected[u.Machine]++
			}
		}
	}
	slices.SortFunc(out.Users, func(a, b userRow) int {
		return cmp.Or(compareMachines(a.Machine, b.Machine), cmp.Compare(a.Hook, b.Hook),
			cmp.Compare(a.Handle, b.Handle))
	})
	for _, i := range invites {
		if i.Status == bus.InviteOpen && s.now().Before(i.ExpiresAt) {
			out.Invites = append(out.Invites, describeInvite(i, s.now()))
		}
	}
	out.Headline = fmt.Sprintf("%s, %d connected", plural(active[false], "active user"), connected[false])
	if active[true] > 0 {
		out.Headline += fmt.Sprintf("; %s, %d connected", plural(active[true], "machine"), connected[true])
	}
	return out, nil
}

// knownHandles returns the handles for autocompletion: all users for an admin, and otherwise those who share a
// room with the user. People come first.
func (s *server) knownHandles(ctx context.Context) []string {
	isMachine := map[string]bool{}
	if s.manager.mayInspect() {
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
		return cmp.Or(compareMachines(isMachine[a], isMachine[b]), cmp.Compare(a, b))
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

func (s *server) loadOwnAccess(ctx context.Context) (any, error) {
	me, err := s.API.Me(ctx)
	if err != nil {
		return nil, err
	}
	out := ownAccessPage{
		UserDetail: me, OtherMembers: map[bus.RoomID][]string{}, Until: map[bus.RoomID]time.Time{},
		RotateCommands: s.RotateCommands(me.Handle),
	}
	if out.Quota, err = s.API.Budget(ctx); err != nil {
		return nil, err
	}
	for _, g := range me.Rooms[:min(len(me.Rooms), maxRoomsQueried)] {
		members, err := s.API.Members(ctx, g.Room, false)
		if err != nil {
			return nil, err
		}
		out.OtherMembers[g.Room] = []string{}
		slices.SortFunc(members, func(a, b bus.MemberInfo) int {
			return cmp.Or(compareMachines(a.Machine, b.Machine), cmp.Compare(a.DisplayName(), b.DisplayName()))
		})
		for _, m := range members {
			switch {
			case m.Status != bus.Present || m.UserStatus == bus.Revoked:
			case m.SignPub != me.SignPub:
				out.OtherMembers[g.Room] = append(out.OtherMembers[g.Room], m.DisplayName())
			case m.ExpiresAt != nil:
				out.Until[g.Room] = *m.ExpiresAt
			}
		}
	}
	out.Headline = "You are in " + plural(len(me.Rooms), "room") + "."
	return out, nil
}
