package gateway

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/internal/wildcard"
)

// The sizes of pages are those of nats-server.
const (
	namesPerPage = 1024
	infosPerPage = 256
)

// listPage builds the JetStream list response for the page of all that c requests, with the items under the JSON key
// field. describe converts one item, and returns nil for an item that no longer exists.
func listPage[T any](c *apiCall, field string, all []T, describe func(T) (any, error)) (any, error) {
	limit := infosPerPage
	if c.op == opStreamNames || c.op == opConsumerNames {
		limit = namesPerPage
	}
	offset := min(max(c.list.Offset, 0), len(all))
	page := all[offset:min(offset+limit, len(all))]
	items := make([]any, len(page))
	err := forEach(len(page), func(i int) (err error) {
		items[i], err = describe(page[i])
		return err
	})
	items = slices.DeleteFunc(items, func(item any) bool { return item == nil })
	// Clients request pages until they have as many items as the total says.
	total := len(all) - (len(page) - len(items))
	return map[string]any{"type": responseType(c.op.String()), "total": total, "offset": offset, "limit": limit, field: items}, err
}

// listStreams lists the streams of the caller's rooms.
func (g *Gateway) listStreams(ctx context.Context, user bus.UserKey, c *apiCall) (any, error) {
	rooms := slices.DeleteFunc(roomsWithStreams(g.accessOf(user, g.cfg.Now())), func(room bus.RoomID) bool {
		return c.list.Subject != "" && !overlapsRoom(c.list.Subject, room)
	})
	return listPage(c, "streams", rooms, func(room bus.RoomID) (any, error) {
		if c.op == opStreamNames {
			return bus.RoomStream(room), nil
		}
		info, err := g.streamInfo(ctx, room, streamInfoRequest{})
		if isGone(err) || g.grantOf(user, room).Role == "" { // the caller may have been removed meanwhile
			return nil, nil // see listPage
		}
		return info, err
	})
}

// roomsWithStreams returns the rooms whose stream a user may read, in order.
func roomsWithStreams(a *access.Access) (rooms []bus.RoomID) {
	if a == nil {
		return nil
	}
	for _, grant := range a.Rooms {
		if grant.Durable && !grant.Encrypted && grant.Role.Rank() > 0 {
			rooms = append(rooms, grant.Room)
		}
	}
	return rooms
}

// overlapsRoom reports whether a subject, which may have wildcards, matches any of those that a room's stream stores.
func overlapsRoom(subject string, room bus.RoomID) bool {
	return wildcard.Overlaps(subject, bus.StoreSubscribe(room))
}

// listConsumers lists the caller's own consumers, and the shared ones unless the caller is limited to some topics.
func (g *Gateway) listConsumers(ctx context.Context, user bus.UserKey, c *apiCall) (any, error) {
	names, err := g.consumerNames(ctx, c.room)
	if err != nil {
		return nil, err
	}
	nkey := user.NKey()
	names = slices.DeleteFunc(names, func(n consumerName) bool { return n != resolveConsumer(nkey, c.room, n.name) })
	if g.grantOf(user, c.room).Topics != nil {
		names = slices.DeleteFunc(names, consumerName.isShared)
	}
	c.listsShared = slices.ContainsFunc(names, consumerName.isShared)
	slices.SortFunc(names, func(a, b consumerName) int { return strings.Compare(a.name, b.name) })
	return listPage(c, "consumers", names, func(n consumerName) (any, error) {
		if c.op == opConsumerNames {
			return n.name, nil
		}
		info, err := g.consumerInfo(ctx, c.room, n)
		if isGone(err) {
			return nil, nil // see listPage
		}
		return info.forClient(), err
	})
}
