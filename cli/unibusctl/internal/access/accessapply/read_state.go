package accessapply

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/record"
)

// This file reads the state of a cluster: its users, rooms and limits. read_sections.go reads what only some files need.

// ReadState reads the current state of a cluster for comparison with an access file. It reads the members of the given rooms
// only, or of all rooms if rooms is nil. direct means that the caller is an operator rather than a user.
func ReadState(ctx context.Context, cluster Cluster, now time.Time, direct bool, rooms []bus.RoomID) (s accessplan.State, err error) {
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
			s.AddRoom(r)
			return nil
		})
	return s, err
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

// readLimits loads into s what the planner needs to tell whether the rooms of the access file f would exceed one of the
// cluster's limits. That is the free storage, the limit of queues and the features of the nodes.
func readLimits(ctx context.Context, s *accessplan.State, cluster Cluster, f accessfile.File) error {
	// All of that comes from the cluster's status, which not every implementation of Cluster can report.
	reporter, canReportStatus := cluster.(interface {
		Cluster(ctx context.Context) (bus.Cluster, error)
	})
	if len(f.Rooms) == 0 || !canReportStatus {
		return nil
	}

	// If the request fails, status is zero, and the planner takes these zero values to mean "unknown".
	status, err := reporter.Cluster(ctx)
	s.FreeBytes = freeRoomBytes(status)
	s.MaxQueues = status.MaxQueuesPerRoom
	s.OlderNodes = findOlderNodes(status)

	// A failure matters only if the free storage is needed. Otherwise it must not block a plan that revokes access.
	if !mayReserveStorage(*s, f) {
		return nil
	}
	return err
}

// findOlderNodes returns the nodes that aren't known to accept a request that replaces a membership. Any running node
// may get such a request, because the client fails over between them.
func findOlderNodes(status bus.Cluster) (names []string) {
	for _, n := range status.Nodes {
		if n.Status != bus.NodeUnresponsive && !slices.Contains(n.Features, protocol.ReplaceMemberFeature) {
			names = append(names, n.Node)
		}
	}
	return names
}

// mayReserveStorage reports whether f has a new durable room, or sets the retention of one.
func mayReserveStorage(s accessplan.State, f accessfile.File) bool {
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
			applyLimit(int64(float64(l.Limit)/record.MemberStorageFraction), l.Used)
		}
	}
	return free
}

// readEndedGrants loads the expired and revoked grants into s, because a new grant keeps some of their settings. They
// are needed only if the access file f has accounts, and so may add grants.
func readEndedGrants(ctx context.Context, s *accessplan.State, from accessplan.Grants, f accessfile.File) error {
	if len(f.Accounts) == 0 {
		return nil
	}
	all, err := from.Grants(ctx, bus.GrantQuery{All: true})

	// Skip users who are themselves revoked (g.Status), since the plan gives them nothing.
	s.EndedGrants = slices.DeleteFunc(all, func(g bus.GrantInfo) bool { return !g.Ended || g.Status == bus.Revoked })
	return err
}
