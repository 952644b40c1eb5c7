package main

import (
	"cmp"
	"context"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// completionTimeout is how long completion in a shell waits for names, even if the cluster
// does not answer.
const completionTimeout = time.Second

// completeNames returns shell completions for the names of users, rooms, webhooks and nodes that the caller may see. On error
// it returns none, because a shell cannot display the error.
func completeNames(ctx context.Context, a *app, command, noun string, before []string) []string {
	ctx, cancel := context.WithTimeout(ctx, completionTimeout)
	defer cancel()
	room, _ := bus.ParseRoomID(strings.Join(before, " "))
	var query func(ctx context.Context, b backend) ([]string, error)
	switch {
	case noun == "NODE":
		return nodeNames(ctx, a)
	case noun == "ROOM":
		query = func(ctx context.Context, b backend) ([]string, error) {
			rooms, _, err := visibleRooms(ctx, a, b)
			return collectNames(rooms, func(r bus.RoomInfo) (bus.RoomID, bool) { return r.Room, r.Status == bus.RoomActive }), err
		}
	case noun == "USER":
		query = func(ctx context.Context, b backend) ([]string, error) { return userNames(ctx, a, b, room) }
	case noun == "NAME" && room != "" && (command == term.Program+" hook renew" || command == term.Program+" hook revoke"):
		query = func(ctx context.Context, b backend) ([]string, error) {
			hooks, err := b.Hooks(ctx, bus.HookQuery{Room: room})
			return collectNames(hooks, func(h bus.HookInfo) (bus.HookName, bool) { return h.Name, true }), err
		}
	default:
		return nil
	}
	names, _ := queryBackend(ctx, a, query)
	return names
}

// userNames returns user handles for shell completion: all unrevoked users for an admin, and the members of room for anyone
// else. If a non-admin listed all users, the audit log would record a denial.
func userNames(ctx context.Context, a *app, b backend, room bus.RoomID) ([]string, error) {
	if me, _ := b.Me(ctx); a.settings.direct || me.Role.MayInspect() {
		users, err := b.AllUsers(ctx, bus.UserQuery{})
		return collectNames(users, func(u bus.UserInfo) (bus.Handle, bool) { return u.Handle, u.Status != bus.Revoked }), err
	}
	if room == "" {
		return nil, nil
	}
	members, err := b.Members(ctx, room, false)
	return collectNames(members, func(m bus.MemberInfo) (bus.Handle, bool) { return m.Handle, true }), err
}

// nodeNames returns node names for completion. It prefers the inventory, because nodes are mostly named when they are
// down or not yet installed. Without an inventory it queries the cluster, which requires an admin.
func nodeNames(ctx context.Context, a *app) []string {
	if inv, err := nodes.ReadInventory(cmp.Or(a.Getenv("UNIBUS_INVENTORY"), "nodes.env")); err == nil {
		return collectNames(inv.Nodes, func(n nodes.Node) (string, bool) { return n.Name, true })
	}
	api, err := a.openAPI()
	if err != nil {
		return nil
	}
	defer api.Close()
	if me, _ := api.Me(ctx); !me.Role.MayInspect() {
		return nil
	}
	clusterReport, _ := api.Cluster(ctx)
	return collectNames(clusterReport.Nodes, func(n bus.ClusterNode) (string, bool) { return n.Node, true })
}

// collectNames returns the names of the list items for which name returns true.
func collectNames[T any, Name ~string](list []T, name func(T) (Name, bool)) (names []string) {
	for _, x := range list {
		if n, proposed := name(x); proposed {
			names = append(names, string(n))
		}
	}
	return names
}
