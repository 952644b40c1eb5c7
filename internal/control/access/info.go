package access

import (
	"time"

	"unibus.internal/bus"
)

// This file converts records into the responses of the API and of unibusctl --direct.

// UserInfoOf returns the API representation of u. now determines whether the user is reported as expired.
func UserInfoOf(u UserRevision, now time.Time) bus.UserInfo {
	hook := ""
	if h := u.Hook; h != nil {
		hook = string(h.Room) + "/" + string(h.Name)
	}

	invite := ""
	if u.Enrollment != nil {
		invite = u.Enrollment.Invite
	}

	return bus.UserInfo{
		Invite: invite, Hook: hook, SignPub: u.Key, NKey: u.Key.NKey(), Handle: u.Handle, Role: u.Role, Status: u.Status,
		ExpiresAt: u.ExpiresAt, CreatedAt: u.CreatedAt, RevokedAt: u.RevokedAt, Budget: u.Budget, Revision: u.Revision,
		Expired: u.ExpiredAt(now), Account: u.Account, Machine: u.Machine, DefaultAccount: u.DefaultAccount,
		KeyDisabled: u.KeyDisabled, Home: u.Home,
	}
}

// UserDetail returns the user with key k, together with their rooms and invitations. If the user's record exists but is
// unreadable, it returns a bus.Internal error, not bus.NotFound.
func UserDetail(s State, k bus.UserKey) (bus.UserDetail, error) {
	a, err := requireAccess(s, k)
	if err != nil {
		return bus.UserDetail{}, err
	}

	var limits []bus.GroupLimit
	if a.User.Kind().UsesSSO() {
		limits = a.User.GroupLimits(s.Now)
	}

	rooms := a.roomGrants()
	for i := range rooms {
		m, _, _ := s.Membership(rooms[i].Room, k) // a hook has none, and so no expiry
		rooms[i].ExpiresAt, rooms[i].Afterwards = m.ExpiresAt, m.Afterwards
	}

	return bus.UserDetail{
		UserInfo: s.UserInfo(UserRevision{a.User, a.Revision}), Rooms: rooms,
		EncryptionKey: a.User.EncryptionKey, RotatedTo: a.User.RotatedTo, GroupLimits: limits,
		Invitations: s.Invitations(k), Consent: a.User.Consent.WithNonNilLists(), Grants: GrantInfos(a.User, s.Now, CurrentGrants),
	}, nil
}

// requireAccess is like State.Access, but also returns an error if user k has no record.
func requireAccess(s State, k bus.UserKey) (*Access, error) {
	a, err := s.Access(k)
	if a == nil && err == nil {
		err = s.UserNotFoundError(k)
	}
	return a, err
}

func (a *Access) roomGrants() []bus.RoomGrant {
	out := make([]bus.RoomGrant, len(a.Rooms))
	for i, g := range a.Rooms {
		out[i] = bus.RoomGrant{Room: g.Room, Role: g.Role, Durable: g.Durable, Encrypted: g.Encrypted, Topics: g.Topics}
	}
	return out
}

// RoomInfo returns the public data of a room.
func RoomInfo(s State, id bus.RoomID) (bus.RoomInfo, bool) {
	r, rev, ok := s.Room(id)
	if !ok {
		return bus.RoomInfo{}, false
	}
	return roomInfo(s, RoomRevision{r, rev}), true
}

// roomInfo returns the API representation of r. A durable room's retention is reported with the defaults filled in.
func roomInfo(s State, r RoomRevision) bus.RoomInfo {
	var retention *bus.Retention
	if r.Durable {
		withDefaults := r.Retention.WithDefaults()
		retention = &withDefaults
	}

	grantTo, _, _ := GrantTo(s, r.Room) // the room whose members are admitted automatically; empty if its setter has lost their permissions
	return bus.RoomInfo{
		Room: r.ID, Status: r.Status, Durable: r.Durable, Encrypted: r.Encrypted, Description: r.Description,
		Creator: r.Creator, CreatedAt: r.CreatedAt, ArchivedAt: r.ArchivedAt,
		Retention: retention, Purged: r.Purged, Reserved: r.ReservedBytes(), PurgeAt: r.PurgeAt(), GrantTo: grantTo,
		Members: s.countPresent(r.ID), Revision: r.Revision,
		DurableSince: r.DurableSince, RestrictQueues: r.RestrictQueues,
	}
}

// MemberInfos returns the members of a room, sorted by key, followed by the room's webhooks. If all is true, it includes
// invited and former members, and revoked hooks.
func MemberInfos(s State, id bus.RoomID, all bool) []bus.MemberInfo {
	return memberInfos(s, id, s.Members(id), all)
}

// memberInfos returns the API representation of members, followed by the webhooks of room id. Invited and former
// members, and revoked webhooks, are left out unless includeAbsent is true.
func memberInfos(s State, id bus.RoomID, members []MembershipRevision, includeAbsent bool) []bus.MemberInfo {
	out := make([]bus.MemberInfo, 0, len(members))
	for _, m := range members {
		m.Membership, _ = s.Invitation(m.Membership) // an invalidated invitation counts as declined
		if m.Status != bus.Present && !includeAbsent {
			continue
		}
		u, _, _ := s.User(m.User)
		out = append(out, bus.MemberInfo{
			SignPub: m.User, NKey: m.User.NKey(), Handle: u.Handle, Role: m.Role, Status: m.Status, UserStatus: u.Status,
			AddedAt: m.AddedAt, RemovedAt: m.RemovedAt, ExpiresAt: m.ExpiresAt, Afterwards: m.Afterwards, Revision: m.Revision,
			Expired: u.ExpiredAt(s.Now), KeyGiven: s.LastRotationByOther(m.User), // KeyGiven: somebody else has rotated the member's key
			Through: m.Through, ByGroup: m.AddedBy == bus.SSOActor,
			ByRequest: m.IsByRequest(), UserExpiresAt: u.ExpiresAt, Machine: u.Machine, Topics: m.Topics,
		})
	}

	for _, u := range s.HooksOf(id) {
		status := bus.Present
		if u.Status == bus.Revoked {
			status = bus.Removed
		}
		if status == bus.Present || includeAbsent {
			out = append(out, bus.MemberInfo{
				SignPub: u.Key, NKey: u.Key.NKey(), Handle: u.Handle, Hook: u.Hook.Name, Role: u.Hook.Role(),
				Status: status, UserStatus: u.Status,
				AddedAt: u.CreatedAt, RemovedAt: u.RevokedAt, Revision: u.Revision, Expired: u.ExpiredAt(s.Now),
			})
		}
	}
	return out
}

// MemberKeys returns the active members of a room with the encryption keys in their
// records.
func MemberKeys(s State, room bus.RoomID) []bus.MemberKey {
	out := []bus.MemberKey{}
	for _, m := range s.Members(room) {
		if u, _, ok := s.User(m.User); m.Status == bus.Present && ok && u.ActiveAt(s.Now) {
			out = append(out, bus.MemberKey{SignPub: m.User, Handle: u.Handle, Role: m.Role, EncryptionKey: u.EncryptionKey})
		}
	}
	return out
}

// Explain describes user k's access for display: whether they may connect, their rooms and account grants, and their
// NATS publish and subscribe permissions, each with the room and role that grant it. The NATS permissions are listed
// only if the user may connect, and a login puts them in the rooms rather than in an application account.
func Explain(s State, k bus.UserKey) (bus.AccessInfo, error) {
	userAccess, err := requireAccess(s, k)
	if err != nil {
		return bus.AccessInfo{}, err
	}

	// Two things can keep a user out. The first is their status, such as suspended or expired.
	admitted, reason := userAccess.Admitted(s.Now)

	// The second is that a default login, one that requests no account, is rejected. Simulate that login. Pretend that
	// the key is enabled, because a machine user whose key is disabled still gets the same permissions with a token.
	withKeyEnabled := *userAccess
	withKeyEnabled.User.KeyDisabled = false
	defaultLogin, loginRejection := withKeyEnabled.ForKey("" /* account */, s.Now)
	if admitted && loginRejection != "" {
		admitted, reason = false, loginRejection
	}

	info := bus.AccessInfo{
		User: s.UserInfo(UserRevision{userAccess.User, userAccess.Revision}), Admitted: admitted, Reason: reason, Rooms: userAccess.roomGrants(),
		Publish: []bus.SubjectRule{}, Subscribe: []bus.SubjectRule{}, Grants: GrantInfos(userAccess.User, s.Now, CurrentGrants),
	}

	// An empty account means that the login leads to the rooms.
	if admitted && defaultLogin.login.Account == "" {
		info.Publish, info.Subscribe = userAccess.Permissions()
	}
	return info, nil
}
