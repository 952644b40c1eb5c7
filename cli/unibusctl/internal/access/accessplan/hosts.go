package accessplan

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// Hosts that a reusable invite has enrolled come and go without anybody editing the file. So export omits them and pruning
// spares them, as far as they have only what their invite gives.

// hostInvites maps the ID of each reusable invite to the rooms that it gives.
type hostInvites map[string][]bus.InvitedRoom

func (s State) hostInvites() hostInvites {
	out := hostInvites{}
	for _, i := range s.Invites {
		if i.Reusable != nil {
			out[i.ID] = i.Rooms
		}
	}
	return out
}

// gives reports whether m, a membership of u in room, is no more than u's reusable invite gives.
func (h hostInvites) gives(u bus.UserInfo, room bus.RoomID, m bus.MemberInfo) bool {
	return slices.ContainsFunc(h[u.Invite], func(r bus.InvitedRoom) bool {
		return r.Room == room && m.Role.Rank() <= r.Role.Rank() && r.Topics.Expand(u.Handle).Includes(m.Topics.Expand(u.Handle))
	})
}

// hasDefaultQuota reports whether a user's quota is not multiplied. A Budget of 0 counts as 1.
func hasDefaultQuota(u bus.UserInfo) bool { return u.Budget <= 1 }

// hostsToOmit returns the keys of the hosts that an export leaves out: those that enrolled with a reusable invite, and
// have nothing beyond what that invite gives.
func (s State) hostsToOmit() map[bus.UserKey]bool {
	invites := s.hostInvites()
	hosts := map[bus.UserKey]bus.UserInfo{}
	omit := map[bus.UserKey]bool{}

	// Start with every host that has the default quota.
	for _, u := range s.Users {
		if u.Kind().IsHost() && hasDefaultQuota(u) {
			hosts[u.SignPub] = u
			omit[u.SignPub] = true
		}
	}

	// Keep a host in the export if it has a membership beyond its invite.
	for _, r := range s.Rooms {
		for _, m := range r.Members {
			if r.Status == bus.RoomActive && omit[m.SignPub] && !invites.gives(hosts[m.SignPub], r.Room, m) {
				delete(omit, m.SignPub)
			}
		}
	}

	// Do the same if it has an account grant beyond its invite.
	byNKey := map[string]bus.UserInfo{}
	for _, u := range hosts {
		byNKey[u.SignPub.NKey()] = u
	}
	for _, g := range s.Grants {
		if u, isHost := byNKey[g.NKey]; isHost && !g.Delegated && !s.inviteGives(u, g) {
			delete(omit, u.SignPub)
		}
	}
	return omit
}

// inviteGives reports whether g, a grant of u, is no more than u's reusable invite gives.
func (s State) inviteGives(u bus.UserInfo, g bus.GrantInfo) bool {
	gives := func(granted bus.AccountAccess) bool {
		return granted.Account == g.Account && natsperm.Includes(granted.For(u.Handle), g.AccountRights)
	}
	return u.Invite != "" && slices.ContainsFunc(s.Invites, func(i bus.InviteInfo) bool {
		return i.ID == u.Invite && slices.ContainsFunc(i.Accounts, gives)
	})
}
