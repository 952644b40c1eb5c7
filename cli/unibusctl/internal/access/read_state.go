package access

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/selftest"
)

// This file reads the state of a cluster.

// ReadState reads the current state of a cluster for comparison with an access file. It reads the members of the given rooms
// only, or of all rooms if rooms is nil. direct means that the caller is an operator rather than a user.
func ReadState(ctx context.Context, cluster Cluster, now time.Time, direct bool, rooms []bus.RoomID) (s State, err error) {
	s.Now = now
	if !direct {
		me, err := cluster.Me(ctx)
		if err != nil {
			return s, err
		}
		s.Caller = me.Handle
	}
	if s.Users, err = cluster.AllUsers(ctx, bus.UserQuery{}); err != nil {
		return s, err
	}
	s.Users = slices.DeleteFunc(s.Users, func(u bus.UserInfo) bool { return u.Kind().IsHook() }) // hooks are managed with their room
	s.Users = withoutPendingKeys(s.Users)
	if s.Invites, err = cluster.Invites(ctx); err != nil {
		return s, err
	}
	if s.Hooks, err = cluster.Hooks(ctx, bus.HookQuery{}); err != nil {
		return s, err
	}
	s.FormerNames, _ = cluster.FormerNames(ctx) // best effort: the cluster itself rejects former names later
	all, err := cluster.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return s, err
	}
	named := map[bus.RoomID]bool{}
	for _, id := range rooms {
		named[id] = true
	}
	err = admin.RunConcurrently(len(all), admin.MaxConcurrentChanges,
		func(i int) string { return string(all[i].Room) }, func(i int) (bus.RoomDetail, error) {
			detail := bus.RoomDetail{RoomInfo: all[i]}
			isWanted := rooms == nil || named[detail.Room] || selftest.IsRoomName(detail.Room)
			if detail.Status != bus.RoomActive || !isWanted {
				return detail, nil
			}
			members, err := cluster.Members(ctx, detail.Room, true)
			detail.Members = append([]bus.MemberInfo{}, members...)
			return detail, err
		}, func(_ int, r bus.RoomDetail) error {
			s.addRoom(r)
			return nil
		})
	return s, err
}

// addRoom adds r, whose Members are nil or include hooks and former members.
func (s *State) addRoom(r bus.RoomDetail) {
	if s.FormerMembers == nil {
		s.FormerMembers = map[bus.RoomID][]bus.MemberInfo{}
	}
	all := r.Members
	r.Members = all[:0:0] // stays nil if the members were not read
	for _, m := range all {
		switch {
		case m.Kind().IsHook():
		case m.Status == bus.Present, m.Status == bus.Invited:
			r.Members = append(r.Members, m)
		default:
			s.FormerMembers[r.Room] = append(s.FormerMembers[r.Room], m)
		}
	}
	s.Rooms = append(s.Rooms, r)
}

// isDoctorsRoom reports whether r is the room that unibusctl doctor keeps for its test user. No file could create it, because it cannot
// name that owner. With anybody else in it, it counts as an ordinary room, so that it is no place to hide in.
func (s State) isDoctorsRoom(r bus.RoomDetail) bool {
	if !selftest.IsRoomName(r.Room) || len(r.Members) != 1 || !selftest.IsUser(string(r.Members[0].Handle)) {
		return false
	}
	hasHook := slices.ContainsFunc(s.Hooks, func(h bus.HookInfo) bool { return h.Room == r.Room })
	return !hasHook && !r.Durable && r.GrantTo == ""
}

// withoutPendingKeys returns users without the new keys that interrupted key rotations have left behind. Such a key is
// suspended and has the same handle as the old key, which remains the user's current one.
func withoutPendingKeys(users []bus.UserInfo) []bus.UserInfo {
	current := map[bus.Handle]bus.UserInfo{}
	for _, u := range users {
		if u.Status == bus.Revoked {
			continue
		}
		if other, seen := current[u.Handle]; !seen || isMoreCurrent(u, other) {
			current[u.Handle] = u
		}
	}
	return slices.DeleteFunc(users, func(u bus.UserInfo) bool { return u.Status != bus.Revoked && u.SignPub != current[u.Handle].SignPub })
}

// isMoreCurrent reports whether a, rather than b, is the current key of their user: the active one, or else the older one.
func isMoreCurrent(a, b bus.UserInfo) bool {
	if b.Status == bus.Active {
		return false
	}
	return a.Status == bus.Active || a.CreatedAt.Before(b.CreatedAt)
}

// readLimits adds to s the per-user room counts, the level and the free storage, which the planner checks against the cluster's limits.
// It queries only what the file could exceed.
func (s *State) readLimits(ctx context.Context, cluster Cluster, f File) error {
	if err := s.readOtherRoomCounts(ctx, cluster, f); err != nil {
		return err
	}
	if err := s.readOtherPatterns(ctx, cluster, f); err != nil {
		return err
	}
	if err := s.readEndedGrants(ctx, cluster, f); err != nil {
		return err
	}
	reporter, ok := cluster.(interface {
		Cluster(ctx context.Context) (bus.Cluster, error)
	})
	needsStorage := s.mayReserveStorage(f)
	if needsCluster := needsStorage || f.Version >= fullVersion || f.mentionsDisabledKeys(); !needsCluster || !ok {
		return nil
	}
	current, err := reporter.Cluster(ctx)
	s.FreeBytes = freeRoomBytes(current)
	s.MaxQueues = current.MaxQueuesPerRoom
	s.Level = stream.Level(current.Level)
	if !needsStorage { // the level only serves early checks, so a failed read must not block a revoke
		return nil
	}
	return err
}

// mentionsDisabledKeys reports whether f uses key_disabled, which is valid in every version of the file.
func (f File) mentionsDisabledKeys() bool {
	for _, u := range f.Users {
		if u.KeyDisabled != nil {
			return true
		}
	}
	return false
}

// mayReserveStorage reports whether f has a new durable room, or sets the retention of one.
func (s State) mayReserveStorage(f File) bool {
	isDurable := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		isDurable[r.Room] = r.Durable
	}
	for id, r := range f.Rooms {
		setsLimits := !isDurable[id] || r.Retention != nil
		if r.Durable && setsLimits {
			return true
		}
	}
	return false
}

// readOtherRoomCounts sets s.OtherRoomCounts for the users whom f could put into too many rooms.
func (s *State) readOtherRoomCounts(ctx context.Context, cluster Cluster, f File) error {
	hasMembers := map[bus.RoomID]bool{} // false: a room whose members are not in s
	otherRooms := 0
	for _, r := range s.Rooms {
		hasMembers[r.Room] = r.Members != nil
		if r.Status == bus.RoomActive && r.Members == nil {
			otherRooms++
		}
	}
	roomsInFile := map[bus.Handle]int{}
	for _, r := range f.Rooms {
		for h := range r.Members {
			roomsInFile[h]++
		}
	}
	s.OtherRoomCounts = map[bus.Handle]int{}
	for _, u := range s.Users {
		named := roomsInFile[u.Handle]
		if named == 0 || named+otherRooms <= bus.MaxRoomsPerUser || u.Status == bus.Revoked {
			continue
		}
		detail, err := cluster.User(ctx, u.NKey)
		if err != nil {
			return err
		}
		for _, r := range detail.Rooms {
			if !hasMembers[r.Room] {
				s.OtherRoomCounts[u.Handle]++
			}
		}
	}
	return nil
}

// freeRoomBytes returns how many bytes new durable rooms may reserve on each node, or 0 if unknown. Besides each node's
// storage, all rooms and files share a quota. Admins may use the part of it that is closed to members.
func freeRoomBytes(current bus.Cluster) (least int64) {
	limit := func(most, used int64) {
		if left := max(most-used, 1); most > 0 && (least == 0 || left < least) {
			least = left
		}
	}
	for _, n := range current.Nodes {
		limit(int64(n.Space.Limit), int64(n.Space.Reserved))
	}
	for _, l := range current.Limits {
		if l.Name == bus.LimitRooms {
			limit(int64(float64(l.Limit)/bus.MemberStorageFraction), l.Used)
		}
	}
	return least
}

// isUnread reports whether r has members that were not loaded.
func isUnread(r bus.RoomDetail) bool { return r.Status == bus.RoomActive && r.Members == nil }

// readUnnamedRooms sets s.RelatedMembers and s.OtherRooms. A small file for a large cluster must not read every room, so it asks only
// for what the plan of f depends on.
func (s *State) readUnnamedRooms(ctx context.Context, cluster Cluster, f File, o Options) error {
	unread := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		if isUnread(r) {
			unread[r.Room] = true
		}
	}
	if len(unread) == 0 {
		return nil
	}
	related := s.relatedRooms(f)
	s.RelatedMembers = map[bus.RoomID][]bus.MemberInfo{}
	err := admin.RunConcurrently(len(related), admin.MaxConcurrentChanges, func(i int) string { return string(related[i]) },
		func(i int) ([]bus.MemberInfo, error) { return cluster.Members(ctx, related[i], true) },
		func(i int, members []bus.MemberInfo) error {
			s.RelatedMembers[related[i]] = members
			return nil
		})
	if err != nil {
		return err
	}
	users := runPlanner(f, *s, o).usersDependingOnUnreadRooms()
	s.OtherRooms = map[bus.Handle][]bus.RoomID{}
	return admin.RunConcurrently(len(users), admin.MaxConcurrentChanges, func(i int) string { return string(users[i].Handle) },
		func(i int) (bus.UserDetail, error) { return cluster.User(ctx, users[i].SignPub.NKey()) },
		func(i int, detail bus.UserDetail) error {
			for _, r := range detail.Rooms {
				if unread[r.Room] {
					s.OtherRooms[users[i].Handle] = append(s.OtherRooms[users[i].Handle], r.Room)
				}
			}
			return nil
		})
}

// readSeenKeys sets s.SeenKeys. It ignores errors: these keys only add lines to the output, and a node that cannot report them must not
// keep a plan from taking access away.
func (s *State) readSeenKeys(ctx context.Context, cluster Cluster, f File, o Options) {
	s.SeenKeys = map[bus.Handle][]bus.UserInfo{}
	for _, u := range s.Users {
		entry, isNamed := f.Users[u.Handle]
		isUntouched := !isNamed && !o.Prune
		staysAdmin := entry.Role == bus.Admin && entry.Expires == "" && (entry.Status == "" || entry.Status == bus.Active)
		if u.Role != bus.Admin || u.Status == bus.Revoked || isUntouched || staysAdmin {
			continue
		}
		if has, err := cluster.UserAccess(ctx, u.SignPub.NKey()); err == nil {
			s.SeenKeys[u.Handle] = has.Seen.Keys
		}
	}
}
