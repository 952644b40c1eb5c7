package accessapply

import (
	"cmp"
	"context"
	"slices"
	"sync"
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

// ReadForExport reads everything that an export describes. Of o, it uses only Account and the parts of the API.
func ReadForExport(ctx context.Context, cluster Cluster, o ApplyOptions, now time.Time) (accessplan.State, error) {
	if o.Account != "" {
		return readAccount(ctx, o.AccountAPI, o.Account, now)
	}

	s := accessplan.State{Now: now}
	err := readConcurrently(
		func() error { return readUsers(ctx, &s, cluster) },
		func() error { return readInvitesAndHooks(ctx, &s, cluster) },
		func() error { return readRooms(ctx, &s, cluster, nil /* all rooms */) },
		func() error { return readSSO(ctx, &s, o.Accounts) },
		func() error { return readGrants(ctx, &s, o.Grants) },
		func() error { return readWorkloads(ctx, &s, o.Workloads) },
	)
	if bus.CodeOf(err) == bus.Forbidden {
		me, _ := cluster.Me(ctx) // without it, the error only lacks its hint
		return s, cmp.Or(redirectOwner(me, "unibusctl access export"), err)
	}
	if err != nil {
		return s, err
	}
	return s, readQueues(ctx, &s, o.Queues)
}

// readConcurrently calls all reads at once, and returns the error of the first in the list that has failed. Each read
// must set its own fields of the state, and use none that another sets.
func readConcurrently(reads ...func() error) error {
	errs := make([]error, len(reads))
	var running sync.WaitGroup
	for i, read := range reads {
		running.Go(func() { errs[i] = read() })
	}
	running.Wait()
	return cmp.Or(errs...)
}

// readUsers reads the users into s, without hooks, which are managed with their room.
func readUsers(ctx context.Context, s *accessplan.State, cluster Cluster) error {
	users, err := cluster.AllUsers(ctx, bus.UserQuery{})
	s.Users = withoutPendingKeys(slices.DeleteFunc(users, func(u bus.UserInfo) bool { return u.Kind().IsHook() }))
	return err
}

func readInvitesAndHooks(ctx context.Context, s *accessplan.State, cluster Cluster) (err error) {
	if s.Invites, err = cluster.Invites(ctx); err != nil {
		return err
	}
	s.Hooks, err = cluster.Hooks(ctx, bus.HookQuery{})
	return err
}

// readRooms reads all rooms into s, with the members of the given ones, or of all if rooms is nil.
func readRooms(ctx context.Context, s *accessplan.State, cluster Cluster, rooms []bus.RoomID) error {
	// List all rooms, and read the members of the wanted ones. The test rooms of "unibusctl doctor" are always read,
	// because their members identify them.
	allRooms, err := cluster.AllRooms(ctx, bus.RoomQuery{All: true})
	if err != nil {
		return err
	}
	isRequested := map[bus.RoomID]bool{}
	for _, id := range rooms {
		isRequested[id] = true
	}
	return admin.RunConcurrently(len(allRooms), admin.MaxConcurrentChanges,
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
