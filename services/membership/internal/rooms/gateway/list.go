package gateway

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/access"
)

// The sizes of pages are those of nats-server.
const (
	namesPerPage = 1024
	infosPerPage = 256
)

// listPage builds the response to a JetStream list request. It takes from the slice all the page that the call's offset
// selects, converts each item with describe, and puts the results under the JSON key named by field. describe returns
// nil for an item that no longer exists.
func listPage[T any](call *apiCall, field string, all []T, describe func(T) (any, error)) (any, error) {
	limit := infosPerPage
	if call.op == opStreamNames || call.op == opConsumerNames {
		limit = namesPerPage
	}
	offset := min(max(call.list.Offset, 0), len(all))
	page := all[offset:min(offset+limit, len(all))]

	items := make([]any, len(page))
	err := forEach(len(page), func(i int) (err error) {
		items[i], err = describe(page[i])
		return err
	})
	items = slices.DeleteFunc(items, func(item any) bool { return item == nil })
	// Leave vanished items out of the total, because clients request pages until they have that many items.
	total := len(all) - (len(page) - len(items))
	return map[string]any{"type": responseType(call.op.String()), "total": total, "offset": offset, "limit": limit, field: items}, err
}

// listStreams responds to STREAM.NAMES or STREAM.LIST with the streams of the rooms that user may read.
func (g *Gateway) listStreams(ctx context.Context, user bus.UserKey, call *apiCall) (any, error) {
	rooms := slices.DeleteFunc(roomsWithStreams(g.accessOf(user, g.cfg.Now())), func(room bus.RoomID) bool {
		return call.list.Subject != "" && !overlapsRoom(call.list.Subject, room)
	})

	return listPage(call, "streams", rooms, func(room bus.RoomID) (any, error) {
		if call.op == opStreamNames {
			return protocol.RoomStream(room), nil
		}
		info, err := g.streamInfo(ctx, room, streamInfoRequest{})
		if isGone(err) || g.grantOf(user, room).Role == "" { // the caller may have been removed meanwhile
			return nil, nil // omit it from the list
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
	return wildcard.Overlaps(subject, protocol.StoreSubscribe(room))
}

// listConsumers responds to CONSUMER.NAMES or CONSUMER.LIST. It lists user's own consumers, and the room's shared ones
// unless user is limited to some topics.
func (g *Gateway) listConsumers(ctx context.Context, user bus.UserKey, call *apiCall) (any, error) {
	names, err := g.consumerNames(ctx, call.room)
	if err != nil {
		return nil, err
	}

	nkey := user.NKey()

	// Leave out other users' consumers. A name resolves to itself only if the consumer is the user's own or a shared
	// one.
	names = slices.DeleteFunc(names, func(n consumerName) bool { return n != resolveConsumer(nkey, call.room, n.name) })
	if g.grantOf(user, call.room).Topics != nil {
		names = slices.DeleteFunc(names, consumerName.isShared)
	}
	call.listsShared = slices.ContainsFunc(names, consumerName.isShared) // the permission check before the response is sent needs to know this

	slices.SortFunc(names, func(a, b consumerName) int { return strings.Compare(a.name, b.name) })
	return listPage(call, "consumers", names, func(n consumerName) (any, error) {
		if call.op == opConsumerNames {
			return n.name, nil
		}
		info, err := g.consumerInfo(ctx, call.room, n)
		if isGone(err) {
			return nil, nil // omit it from the list
		}
		return info.forClient(), err
	})
}
