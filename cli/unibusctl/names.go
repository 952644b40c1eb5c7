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

// proposeWithin is how long completion in a shell waits for names, even if the cluster
// does not answer.
const proposeWithin = time.Second

// proposeNames completes the names of the users, rooms, hooks and nodes that the caller
// may see. After any error there are none: a shell cannot show it.
func proposeNames(ctx context.Context, a *app, command, noun string, before []string) []string {
	ctx, cancel := context.WithTimeout(ctx, proposeWithin)
	defer cancel()
	room, _ := bus.ParseRoomID(strings.Join(before, " "))
	var question func(ctx context.Context, b backend) ([]string, error)
	switch {
	case noun == "NODE":
		return nodeNames(ctx, a)
	case noun == "ROOM":
		question = func(ctx context.Context, b backend) ([]string, error) {
			rooms, _, err := visibleRooms(ctx, a, b)
			return named(rooms, func(r bus.RoomInfo) (bus.RoomID, bool) { return r.Room, r.Status == bus.RoomActive }), err
		}
	case noun == "USER":
		question = func(ctx context.Context, b backend) ([]string, error) { return userNames(ctx, a, b, room) }
	case noun == "NAME" && room != "" && (command == term.Program+" hook renew" || command == term.Program+" hook revoke"):
		question = func(ctx context.Context, b backend) ([]string, error) {
			hooks, err := b.Hooks(ctx, bus.HookQuery{Room: room})
			return named(hooks, func(h bus.HookInfo) (bus.HookName, bool) { return h.Name, true }), err
		}
	default:
		return nil
	}
	names, _ := ask(ctx, a, question)
	return names
}

// userNames returns all who are not revoked to an admin, and the members of room to others.
// A member who asked for all users would leave a denial in the audit.
func userNames(ctx context.Context, a *app, b backend, room bus.RoomID) ([]string, error) {
	if me, _ := b.Me(ctx); a.set.direct || me.Role == bus.Admin {
		users, err := b.AllUsers(ctx, bus.UserQuery{})
		return named(users, func(u bus.UserInfo) (bus.Handle, bool) { return u.Handle, u.Status != bus.Revoked }), err
	}
	if room == "" {
		return nil, nil
	}
	members, err := b.Members(ctx, room, false)
	return named(members, func(m bus.MemberInfo) (bus.Handle, bool) { return m.Handle, true }), err
}

// nodeNames prefers the inventory, because people name nodes most when these are down, or
// not yet installed. Without one, the cluster tells an admin, also of nodes that are away.
func nodeNames(ctx context.Context, a *app) []string {
	if inv, err := nodes.ReadInventory(cmp.Or(a.Getenv("UNIBUS_INVENTORY"), "nodes.env")); err == nil {
		return named(inv.Nodes, func(n nodes.Node) (string, bool) { return n.Name, true })
	}
	api, err := a.openAPI()
	if err != nil {
		return nil
	}
	defer api.Close()
	if me, _ := api.Me(ctx); me.Role != bus.Admin {
		return nil
	}
	known, _ := api.Cluster(ctx)
	return named(known.Nodes, func(n bus.ClusterNode) (string, bool) { return n.Node, true })
}

// named returns the names of those in a list that shall be proposed.
func named[T any, Name ~string](list []T, name func(T) (Name, bool)) (names []string) {
	for _, x := range list {
		if n, proposed := name(x); proposed {
			names = append(names, string(n))
		}
	}
	return names
}
