package accessplan

import (
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file checks that a plan's new work queues fit within the limits on consumers, so that apply does not fail
// halfway. A room, user or cluster that is already over a limit may stay so, as long as the plan adds nothing.

// queueChanges counts the queues that a plan creates and deletes in one room. The deletions run first.
type queueChanges struct{ created, deleted int }

func (c queueChanges) net() int { return c.created - c.deleted }

// CountNewQueues returns how many queues in a room's entry aren't among the existing ones.
func CountNewQueues(existing []bus.ConfiguredQueue, want accessfile.Room) int {
	count := len(want.Queues)
	for _, q := range existing {
		if _, isInFile := want.Queues[q.Name]; isInFile {
			count--
		}
	}
	return count
}

// checkQueueQuota blocks the plan if a room would have more queues than it may.
func (p *planner) checkQueueQuota(roomID bus.RoomID, changes queueChanges) {
	if total := len(p.Queues[roomID]) + changes.net(); changes.created > 0 && p.MaxQueues > 0 && total > p.MaxQueues {
		p.blockApply(bus.E(bus.Invalid, "room %s would have %d queues, but the limit is %d", roomID, total, p.MaxQueues).
			WithHint("move some queues to another room, or ask an operator to raise UNIBUS_CONSUMER_LIMITS"))
	}
}

// checkConsumerLimits blocks the plan if its new queues would exceed the limit on the consumers of a room, of the
// cluster or of the caller. It must run after the rooms are planned.
func (p *planner) checkConsumerLimits() {
	usage := p.ConsumerUsage
	if usage == nil {
		return
	}

	check := func(holder string, count, limit int) {
		if count > limit {
			p.blockApply(bus.E(bus.Invalid, "%s would have %d consumers and queues, but the limit is %d", holder, count, limit).
				WithHint("delete unused consumers or queues, or ask an operator to raise UNIBUS_CONSUMER_LIMITS"))
		}
	}

	// A room that the plan creates has no entry in usage, and starts from zero.
	rooms := map[bus.RoomID]bus.RoomConsumers{}
	for id := range p.queueChanges {
		rooms[id] = bus.RoomConsumers{Room: id}
	}
	for _, room := range usage.Rooms {
		rooms[room.Room] = room
	}

	total := usage.Total
	var created, createdForOthers, callerTotal int
	for _, id := range slices.Sorted(maps.Keys(rooms)) {
		room, changes := rooms[id], p.queueChanges[id]
		if changes.created > 0 {
			check("room "+string(id), room.Consumers+changes.net(), usage.MaxPerRoom)
		}

		total += changes.net()
		created += changes.created
		callerTotal += room.Own
		if p.countsAgainstCaller(room) {
			callerTotal += room.Queues + changes.net()
		} else {
			createdForOthers += changes.created
		}
	}
	if created == 0 {
		return
	}

	// A caller who has reached their limit can't create a queue even in somebody else's room. So if the plan creates
	// any such queue, count one extra consumer against the caller.
	check("the cluster", total, usage.MaxTotal)
	check(string(p.Caller)+" and the rooms that they own", callerTotal+min(createdForOthers, 1), usage.MaxPerUser)
}

// countsAgainstCaller reports whether a room's queues count against the caller's limit once the members are changed.
func (p *planner) countsAgainstCaller(room bus.RoomConsumers) bool {
	if _, isInFile := p.file.Rooms[room.Room]; isInFile {
		return room.Charged || p.roles[room.Room][p.Caller] == bus.Owner
	}
	return room.Charged || room.Owned
}
