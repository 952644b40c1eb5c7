package access

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/control/admin"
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

	// List all rooms, and read the members of the wanted ones. The test rooms of "unibusctl doctor" are always read,
	// because their members identify them.
	allRooms, err := cluster.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return s, err
	}
	isRequested := map[bus.RoomID]bool{}
	for _, id := range rooms {
		isRequested[id] = true
	}
	err = admin.RunConcurrently(len(allRooms), admin.MaxConcurrentChanges,
		func(i int) string { return string(allRooms[i].Room) }, func(i int) (bus.RoomDetail, error) {
			detail := bus.RoomDetail{RoomInfo: allRooms[i]}
			isWanted := rooms == nil || isRequested[detail.Room] || selftest.IsRoomName(detail.Room)
			if detail.Status != bus.RoomActive || !isWanted {
				return detail, nil
			}
			members, err := cluster.Members(ctx, detail.Room, true /* includeFormer */)
			detail.Members = append([]bus.MemberInfo{}, members...) // not nil, because nil means unread
			return detail, err
		}, func(_ int, r bus.RoomDetail) error {
			s.addRoom(r)
			return nil
		})
	return s, err
}

// addRoom adds r to s.Rooms with only its present and invited members. It moves former members to s.FormerMembers, and
// drops hooks.
func (s *State) addRoom(r bus.RoomDetail) {
	if s.FormerMembers == nil {
		s.FormerMembers = map[bus.RoomID][]bus.MemberInfo{}
	}

	all := r.Members
	r.Members = all[:0:0] // a new empty slice, which stays nil if the members were not read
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

// isSelfTestRoom reports whether r is the room that "unibusctl doctor" keeps for its test user. No file could create
// that room, because a file cannot list its owner. If it is durable, or has another member, a webhook or automatic
// access for another room, it counts as an ordinary room, so that nobody can hide there.
func (s State) isSelfTestRoom(r bus.RoomDetail) bool {
	if !selftest.IsRoomName(r.Room) || len(r.Members) != 1 || !selftest.IsUser(string(r.Members[0].Handle)) {
		return false
	}
	hasHook := slices.ContainsFunc(s.Hooks, func(h bus.HookInfo) bool { return h.Room == r.Room })
	return !hasHook && !r.Durable && r.GrantTo == ""
}

// withoutPendingKeys returns users without the new keys that interrupted key rotations have left behind. Such a key is
// suspended and has the same username as the old key, which remains the user's current one.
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

// readLimits loads into s what the planner needs to tell whether the access file f would exceed one of the cluster's
// limits. That is each user's rooms, topic patterns and ended grants, the storage format level, and the free storage.
// It queries only what f could exceed.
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

	// The rest comes from the cluster's status, which not every implementation of Cluster can report.
	reporter, canReportStatus := cluster.(interface {
		Cluster(ctx context.Context) (bus.Cluster, error)
	})

	// The status has the free storage, the limit of queues and the nodes' features, which matter only for rooms.
	if len(f.Rooms) == 0 || !canReportStatus {
		return nil
	}

	// If the request fails, status is zero, and the planner takes these zero values to mean "unknown".
	status, err := reporter.Cluster(ctx)
	s.FreeBytes = freeRoomBytes(status)
	s.MaxQueues = status.MaxQueuesPerRoom
	s.OlderNodes = findOlderNodes(status)

	// A failure matters only if the free storage is needed. Otherwise it must not block a plan that revokes access.
	if !s.mayReserveStorage(f) {
		return nil
	}
	return err
}

// findOlderNodes returns the nodes that aren't known to accept a request that replaces a membership. Any running node
// may get such a request, because the client fails over between them.
func findOlderNodes(status bus.Cluster) (names []string) {
	for _, n := range status.Nodes {
		if n.Status != bus.NodeUnresponsive && !slices.Contains(n.Features, bus.ReplaceMemberFeature) {
			names = append(names, n.Node)
		}
	}
	return names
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

// readOtherRoomCounts counts how many rooms each user has among those whose members weren't read, and stores that in
// s.OtherRoomCounts. To save requests, it asks only about the users whom f could put into too many rooms.
func (s *State) readOtherRoomCounts(ctx context.Context, cluster Cluster, f File) error {
	areMembersRead := map[bus.RoomID]bool{}
	unreadRooms := 0
	for _, r := range s.Rooms {
		areMembersRead[r.Room] = r.Members != nil
		if r.Status == bus.RoomActive && r.Members == nil {
			unreadRooms++
		}
	}

	roomsInFile := map[bus.Handle]int{}
	for _, r := range f.Rooms {
		for username := range r.Members {
			roomsInFile[username]++
		}
	}

	s.OtherRoomCounts = map[bus.Handle]int{}
	for _, u := range s.Users {
		listedRooms := roomsInFile[u.Handle]
		if listedRooms == 0 || listedRooms+unreadRooms <= bus.MaxRoomsPerUser || u.Status == bus.Revoked {
			continue
		}

		detail, err := cluster.User(ctx, u.NKey)
		if err != nil {
			return err
		}
		for _, r := range detail.Rooms {
			if !areMembersRead[r.Room] {
				s.OtherRoomCounts[u.Handle]++
			}
		}
	}
	return nil
}

// freeRoomBytes returns how many bytes new durable rooms may reserve on each node, or 0 if that is unknown.
func freeRoomBytes(cluster bus.Cluster) (free int64) {
	// applyLimit lowers free to what is left of one limit. It leaves at least 1, because 0 means unknown.
	applyLimit := func(capacity, used int64) {
		if left := max(capacity-used, 1); capacity > 0 && (free == 0 || left < free) {
			free = left
		}
	}

	for _, n := range cluster.Nodes {
		applyLimit(int64(n.Space.Limit), int64(n.Space.Reserved))
	}

	// All rooms and files also share a quota. The reported limit is the members' part of it, but admins may use the
	// rest too.
	for _, l := range cluster.Limits {
		if l.Name == bus.LimitRooms {
			applyLimit(int64(float64(l.Limit)/bus.MemberStorageFraction), l.Used)
		}
	}
	return free
}

// hasUnloadedMembers reports whether r has members that were not loaded.
func hasUnloadedMembers(r bus.RoomDetail) bool { return r.Status == bus.RoomActive && r.Members == nil }

// readRoomsOutsideFile loads what planning the access file f needs to know about other rooms. So far, s has no member
// lists for the rooms that f doesn't name, because a small file for a large cluster must not read every room. This
// function fills the two gaps that can matter: s.RelatedMembers and s.OtherRooms.
func (s *State) readRoomsOutsideFile(ctx context.Context, cluster Cluster, f File, o Options) error {
	isUnloaded := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		if hasUnloadedMembers(r) {
			isUnloaded[r.Room] = true
		}
	}
	if len(isUnloaded) == 0 {
		return nil
	}

	// First, the members of rooms that f can change without naming them: through single sign-on groups, or because the
	// room automatically admits the members of another room.
	related := s.relatedRooms(f)
	s.RelatedMembers = map[bus.RoomID][]bus.MemberInfo{}

	// RunConcurrently takes three functions: a key (calls with equal keys run one at a time, and here all differ), the
	// request, and a handler for its result. The handlers run one at a time, so they need no lock.
	err := admin.RunConcurrently(len(related), admin.MaxConcurrentChanges, func(i int) string { return string(related[i]) },
		func(i int) ([]bus.MemberInfo, error) {
			return cluster.Members(ctx, related[i], true /* includeFormer */)
		},
		func(i int, members []bus.MemberInfo) error {
			s.RelatedMembers[related[i]] = members
			return nil
		})
	if err != nil {
		return err
	}

	// Second, the rooms of certain users, such as one who seems to lose their last room but may be in an unloaded one.
	// A trial plan shows who they are.
	users := runPlanner(f, *s, o).usersDependingOnUnreadRooms()
	s.OtherRooms = map[bus.Handle][]bus.RoomID{}
	return admin.RunConcurrently(len(users), admin.MaxConcurrentChanges, func(i int) string { return string(users[i].Handle) },
		func(i int) (bus.UserDetail, error) { return cluster.User(ctx, users[i].SignPub.NKey()) },
		func(i int, detail bus.UserDetail) error {
			for _, r := range detail.Rooms {
				if isUnloaded[r.Room] {
					s.OtherRooms[users[i].Handle] = append(s.OtherRooms[users[i].Handle], r.Room)
				}
			}
			return nil
		})
}

// readSeenKeys sets s.SeenKeys: for each admin who may lose that role under f, the users whose keys the admin has
// created or seen.
func (s *State) readSeenKeys(ctx context.Context, cluster Cluster, f File, o Options) {
	s.SeenKeys = map[bus.Handle][]bus.UserInfo{}
	for _, u := range s.Users {
		entry, isInFile := f.Users[u.Handle]
		isUntouched := !isInFile && !o.Prune
		staysAdmin := entry.Role == bus.Admin && entry.Expires == "" && (entry.Status == "" || entry.Status == bus.Active)
		if u.Role != bus.Admin || u.Status == bus.Revoked || isUntouched || staysAdmin {
			continue
		}

		// Ignore errors. These keys only add lines to the output, and a node that cannot report them must not keep a
		// plan from taking access away.
		if userAccess, err := cluster.UserAccess(ctx, u.SignPub.NKey()); err == nil {
			s.SeenKeys[u.Handle] = userAccess.Seen.Keys
		}
	}
}
