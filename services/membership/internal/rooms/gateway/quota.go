package gateway

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/wording"
)

// ConsumerLimits holds the limits on the number of JetStream consumers. Each consumer is a Raft group, which costs
// every server memory and CPU time even while idle. Each node enforces the limits independently, so concurrent requests
// can exceed a limit slightly.
type ConsumerLimits struct {
	PerOwner   int // of one user in one room, and the shared ones of a room
	PerUser    int // of one user in all rooms, with the shared ones of the rooms that they own
	PerRoom    int
	PerCluster int
}

// ParseConsumerLimits parses limits on the number of consumers, written OWNER:USER:ROOM:CLUSTER: for one user in one
// room, for one user in all rooms, for a room, and for the cluster.
func ParseConsumerLimits(s string) (ConsumerLimits, error) {
	var l ConsumerLimits
	_, err := fmt.Sscanf(s, "%d:%d:%d:%d", &l.PerOwner, &l.PerUser, &l.PerRoom, &l.PerCluster)
	isCanonical := fmt.Sprintf("%d:%d:%d:%d", l.PerOwner, l.PerUser, l.PerRoom, l.PerCluster) == s // Sscanf ignores trailing text
	// A room's consumers must fit into one page of the server's list. When a user is removed, the gateway lists the
	// consumers to stop their deliveries, and could miss one between two pages.
	if err != nil || !isCanonical || min(l.PerOwner, l.PerUser, l.PerRoom, l.PerCluster) < 0 || l.PerRoom > maxPerRoom {
		return l, fmt.Errorf("invalid consumer limits %q: expected OWNER:USER:ROOM:CLUSTER, such as 20:200:500:2000, with at most %d in a room",
			s, maxPerRoom)
	}
	return l, nil
}

// maxPerRoom is the highest allowed value of ConsumerLimits.PerRoom. It ensures that a room's consumers, including
// those of services, fit in one page of the server's list (namesPerPage).
const maxPerRoom = 800

// MaxQueuesPerRoom returns how many shared consumers a room may have.
func (g *Gateway) MaxQueuesPerRoom() int { return min(g.cfg.Limits.PerOwner, g.cfg.Limits.PerRoom) }

func quotaError(format string, args ...any) *jsapi.Error {
	return jsapi.NewError(http.StatusBadRequest, jsapi.CodeMaxConsumers, "maximum consumers limit reached: "+fmt.Sprintf(format, args...))
}

// checkQuotas returns an error if creating the named consumer would exceed one of the ConsumerLimits. inRoom lists the
// room's existing consumers.
func (g *Gateway) checkQuotas(ctx context.Context, user bus.UserKey, room bus.RoomID, name consumerName, inRoom []consumerName) error {
	limits := g.cfg.Limits
	switch isFull := countOwnedBy(inRoom, name.owner) >= limits.PerOwner; { // a shared consumer's owner is the room
	case isFull && name.isShared():
		return quotaError("a room has at most %d shared consumers", limits.PerOwner)
	case isFull:
		return quotaError("you may have %s in a room; delete one, or wait until an ephemeral one expires",
			wording.Pluralize(limits.PerOwner, "consumer"))
	case len(inRoom) >= limits.PerRoom:
		return quotaError("a room has at most %d consumers", limits.PerRoom)
	}

	account, err := g.serverAccount(ctx)
	switch {
	case err != nil:
		return err
	case account.Consumers >= limits.PerCluster:
		return quotaError("the cluster may have at most %d consumers; an operator can raise UNIBUS_CONSUMER_LIMITS", limits.PerCluster)
	case account.Consumers < limits.PerUser: // no user can have reached their limit, so skip the costly count
		return nil
	}
	return g.checkUserQuota(ctx, user)
}

// checkUserQuota returns an error if user has reached the limit on consumers across all rooms. Without this limit, one
// user with many rooms could use up the cluster's quota.
func (g *Gateway) checkUserQuota(ctx context.Context, user bus.UserKey) error {
	limits := g.cfg.Limits
	nkey := user.NKey()
	rooms := roomsWithStreams(g.accessOf(user, g.cfg.Now()))
	chargedRooms := g.roomsChargedTo(user)
	for _, room := range chargedRooms {
		if !slices.Contains(rooms, room) {
			rooms = append(rooms, room)
		}
	}

	// Skip the count if the limit is out of reach. Each room has at most PerOwner consumers of the user and PerOwner
	// shared ones.
	if 2*limits.PerOwner*len(rooms) <= limits.PerUser {
		return nil
	}

	var total atomic.Int64
	err := forEach(len(rooms), func(i int) error {
		names, err := g.consumerNames(ctx, rooms[i])
		if isGone(err) {
			return nil
		}
		total.Add(int64(countOwnedBy(names, nkey)))

		// Shared consumers, whose owner is the room itself, count against the room's owners and the user who is charged
		// for it.
		if g.grantOf(user, rooms[i]).Role == bus.Owner || slices.Contains(chargedRooms, rooms[i]) {
			total.Add(int64(countOwnedBy(names, string(rooms[i]))))
		}
		return err
	})

	if err == nil && total.Load() >= int64(limits.PerUser) {
		return quotaError("you may have %d consumers in all rooms together, including the shared consumers in "+
			"rooms that you own or have left without an owner", limits.PerUser)
	}
	return err
}

// ConsumerUsage returns the counts that checkQuotas would compare with the limits if user created a queue. The error
// is a *bus.Error.
func (g *Gateway) ConsumerUsage(ctx context.Context, user bus.UserKey) (bus.ConsumerUsage, error) {
	limits := g.cfg.Limits
	usage := bus.ConsumerUsage{MaxPerUser: limits.PerUser, MaxPerRoom: limits.PerRoom, MaxTotal: limits.PerCluster, Rooms: []bus.RoomConsumers{}}
	if g.conn() == nil {
		return usage, notConnectedError()
	}

	state := g.cfg.View.State()
	chargedRooms := g.roomsChargedTo(user)
	for _, room := range state.DurableRooms() {
		if room.Status == bus.RoomActive && hasConsumers(state, room.ID) {
			usage.Rooms = append(usage.Rooms, bus.RoomConsumers{
				Room: room.ID, Owned: g.grantOf(user, room.ID).Role == bus.Owner, Charged: slices.Contains(chargedRooms, room.ID),
			})
		}
	}

	roomsErr := forEach(len(usage.Rooms), func(i int) error {
		room := &usage.Rooms[i]
		names, err := g.consumerNames(ctx, room.Room)
		if isGone(err) {
			return nil
		}
		room.Consumers = len(names)
		room.Queues = countOwnedBy(names, string(room.Room)) // a shared consumer's owner is the room
		room.Own = countOwnedBy(names, user.NKey())
		return err
	})
	account, accountErr := g.serverAccount(ctx)
	if err := cmp.Or(roomsErr, accountErr); err != nil {
		return usage, bus.E(bus.Unavailable, "cannot count the consumers: %s", toAPIError(err).Description).WithHint("unibusctl cluster status")
	}

	usage.Total = account.Consumers
	return usage, nil
}

// roomsChargedTo returns the active rooms that can have consumers, and whose storage counts against user's quota. Their
// shared consumers (queues) count against that user too, even if the user has left. Otherwise a member could evade the
// quota by leaving their own rooms.
func (g *Gateway) roomsChargedTo(user bus.UserKey) (rooms []bus.RoomID) {
	state := g.cfg.View.State()
	for _, room := range state.RoomsChargedTo(state.Person(user)) {
		if room.Status == bus.RoomActive && hasConsumers(state, room.ID) {
			rooms = append(rooms, room.ID)
		}
	}
	return rooms
}

func countOwnedBy(names []consumerName, owner string) int {
	return len(slices.DeleteFunc(slices.Clone(names), func(n consumerName) bool { return n.owner != owner }))
}
