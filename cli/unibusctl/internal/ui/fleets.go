package ui

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/internal/wording"
)

// inviteRow is an open invite, with a description of its state.
type inviteRow struct {
	bus.InviteInfo
	State  string         `json:"state"`
	Grants []invitedGrant `json:"grants"`

	Withdrawal string `json:"withdrawal"`        // what withdrawing the invite does
	Creator    string `json:"creator,omitempty"` // only set by describeOpenInvites
}

type invitedGrant struct {
	Account bus.AppAccount `json:"app_account"`
	Rights  rightsView     `json:"rights"`
}

func isInviteOpen(i bus.InviteInfo, now time.Time) bool {
	return i.Status == bus.InviteOpen && now.Before(i.ExpiresAt)
}

// describeInvite converts an invite for display, describing its state as unibusctl invite list does.
func describeInvite(invite bus.InviteInfo, now time.Time) inviteRow {
	row := inviteRow{InviteInfo: invite, State: string(invite.Status), Withdrawal: consequence.DescribeWithdrawal(invite)}
	for _, grant := range invite.Accounts {
		row.Grants = append(row.Grants, invitedGrant{grant.Account, describePermissions(grant.AccountRights)})
	}

	switch {
	case invite.Status != bus.InviteOpen: // show the stored status
	case !now.Before(invite.ExpiresAt):
		row.State = "expired"
	case invite.Dead != "": // Dead says why the invite is no longer valid
		row.State = "invalidated: " + wording.Printable(invite.Dead)
	case invite.Reusable != nil && invite.Uses >= invite.Reusable.MaxUses:
		row.State = "used up"
	}
	return row
}

// hostRow is a user that a reusable invite has enrolled. Other machine users, such as those for CI, aren't expected to
// be connected.
type hostRow struct {
	Handle   bus.Handle `json:"handle"`
	Invite   string     `json:"invite"`
	State    string     `json:"state"` // connected, absent, unknown, suspended or expired
	Node     string     `json:"node"`
	LastSeen *time.Time `json:"last_seen"` // known only to the owners of its rooms
}

// fleetsPage lists the reusable invites and their hosts, the absent ones first.
type fleetsPage struct {
	Invites []inviteRow `json:"invites"`
	Hosts   []hostRow   `json:"hosts"`
	Missing []string    `json:"missing"` // nodes that didn't respond
}

// loadFleetsPage returns the hosts that enrolled through reusable invites, and the reusable invites that are open or
// have hosts.
func (s *server) loadFleetsPage(ctx context.Context) (any, error) {
	lists, err := s.loadUserLists(ctx)
	if err != nil {
		return nil, err
	}

	page := fleetsPage{Invites: []inviteRow{}, Missing: append([]string{}, lists.connections.Missing...)}
	page.Hosts = listHosts(lists.users, lists.connections, s.loadLastSeen(ctx, lists.invites))

	for _, invite := range lists.invites {
		if invite.Reusable == nil {
			continue
		}
		hasHosts := slices.ContainsFunc(page.Hosts, func(h hostRow) bool { return h.Invite == invite.ID })
		if hasHosts || isInviteOpen(invite, s.now()) {
			page.Invites = append(page.Invites, describeInvite(invite, s.now()))
		}
	}
	return page, nil
}

// maxPresenceRooms limits the rooms whose presence is read to find out when hosts were last seen.
const maxPresenceRooms = 5

// loadLastSeen returns when users were last seen, by nkey. Only a room's owners can read who is present there. So the
// result covers the members of up to maxPresenceRooms rooms that a reusable invite names and that the user owns.
func (s *server) loadLastSeen(ctx context.Context, invites []bus.InviteInfo) map[string]*time.Time {
	var rooms []bus.RoomID
	for _, invite := range invites {
		for _, r := range invite.Rooms {
			if invite.Reusable != nil && s.manager.isOwner(r.Room) && !slices.Contains(rooms, r.Room) {
				rooms = append(rooms, r.Room)
			}
		}
	}

	return s.loadLastSeenInRooms(ctx, rooms)
}

// listHosts returns a row for each host that enrolled through a reusable invite and isn't revoked, with its connection
// state. Absent hosts come first, and connected ones last. lastSeen is keyed by nkey.
func listHosts(users []bus.UserInfo, open bus.ConnectionList, lastSeen map[string]*time.Time) []hostRow {
	nodeOf := map[bus.UserKey]string{}
	for _, c := range open.Connections {
		nodeOf[c.SignPub] = c.Server
	}

	hosts := []hostRow{}
	for _, u := range users {
		if !u.Kind().IsHost() || u.Status == bus.Revoked {
			continue
		}
		host := hostRow{Handle: u.Handle, Invite: u.Invite, State: "absent", Node: nodeOf[u.SignPub], LastSeen: lastSeen[u.NKey]}
		switch {
		case u.Status != bus.Active:
			host.State = string(u.Status)
		case u.Expired:
			host.State = "expired"
		case host.Node != "":
			host.State = "connected"
			host.LastSeen = nil
		case len(open.Missing) > 0: // it may be connected to a node that didn't respond
			host.State = "unknown"
		}
		hosts = append(hosts, host)
	}

	// Any other state has rank 0.
	rank := map[string]int{"absent": -2, "unknown": -1, "connected": 1}
	slices.SortFunc(hosts, func(a, b hostRow) int {
		return cmp.Or(cmp.Compare(rank[a.State], rank[b.State]), cmp.Compare(a.Handle, b.Handle))
	})
	return hosts
}

// loadConnections returns the connections that match q, sorted by username. Text that the clients supply is made printable.
func (s *server) loadConnections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	list, err := s.API.Connections(ctx, q)

	// Replace nil slices, so that they are encoded as [] instead of null.
	list.Missing = append([]string{}, list.Missing...)
	list.Connections = append([]bus.ConnectionInfo{}, list.Connections...)

	for i := range list.Connections {
		c := &list.Connections[i]
		c.Name = wording.Printable(c.Name)
		c.Lang = wording.Printable(c.Lang)
		c.Version = wording.Printable(c.Version)
	}

	slices.SortStableFunc(list.Connections, func(a, b bus.ConnectionInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	return list, err
}

// connectionRequest names one connection of a user.
type connectionRequest struct {
	User string `json:"user"`
	Node string `json:"node"`
	CID  uint64 `json:"cid"`

	Account bus.AppAccount `json:"account"` // the connection's; empty for the rooms
}

// closeConnection closes exactly one connection. Without a node and connection ID, the API would close all of the
// user's.
func closeConnection(ctx context.Context, s *server, in connectionRequest) (bus.Change, error) {
	if in.Node == "" || in.CID == 0 {
		return bus.Change{}, bus.E(bus.Invalid, "the node and the ID of the connection are required")
	}
	if in.Account != "" && !s.manager.isAdmin() {
		return s.API.KickInAccount(ctx, in.Account, in.User, in.Node, in.CID)
	}
	return s.API.Kick(ctx, in.User, in.Node, in.CID)
}

// loadDirectory returns the details and members of room, or a list of all rooms if room is empty. It reads no messages.
func (s *server) loadDirectory(ctx context.Context, room string) (any, error) {
	if room != "" {
		detail, err := s.API.Room(ctx, bus.RoomID(room))
		detail.Description = wording.Printable(detail.Description)
		detail.Members = slices.DeleteFunc(detail.Members, func(m bus.MemberInfo) bool { return m.UserStatus == bus.Revoked })
		slices.SortFunc(detail.Members, func(a, b bus.MemberInfo) int {
			return cmp.Or(comparePeopleFirst(a.Machine, b.Machine), cmp.Compare(a.Handle, b.Handle))
		})
		return map[string]any{"room": detail}, err
	}

	rooms, err := s.API.AllRooms(ctx, bus.RoomQuery{All: true})
	for i := range rooms {
		rooms[i].Description = wording.Printable(rooms[i].Description)
	}
	return map[string]any{"rooms": append([]bus.RoomInfo{}, rooms...)}, err
}
