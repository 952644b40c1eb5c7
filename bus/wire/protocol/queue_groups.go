package protocol

import "unibus.internal/bus"

// NATS delivers a message to one member of each queue group. So whoever joins a group takes
// messages away from its other members, and the names of groups need permissions like subjects do.

const (
	// ServiceQueues matches the queue groups that are reserved for the services. No user may join one.
	ServiceQueues = "_unibus.>"

	recorderQueue         = "recorder"
	reservedRecorderQueue = "_unibus.recorder"
)

// RecorderQueue returns the NATS queue group in which the recorders, the services that store messages, subscribe to
// room r.
//
// A durable room's group never changes: with recorders in two groups, each message without an ID would be stored twice.
//
// Users cannot join the group, for one of three reasons:
//   - In a room that was always durable, they cannot subscribe to the room's subjects at all.
//   - A room that was converted to durable from storage format level 8 on has ReservedQueue set. Its group name is
//     denied to every connection, even one opened before the conversion.
//   - A room that was converted earlier uses the legacy name, which is denied to connections opened after the
//     conversion.
func RecorderQueue(r bus.Room) string {
	if r.ReservedQueue {
		return reservedRecorderQueue
	}
	return recorderQueue
}

// OwnQueues returns the queue groups that only this user may join in a room with RestrictQueues:
// the user's nkey, and every name that begins with it and a dot.
func OwnQueues(user bus.UserKey) [2]string {
	key := user.NKey()
	return [2]string{key, key + ".>"}
}

// AnyRoomSubscribe is the wildcard subject that matches the messages of all rooms: see RoomSubscribe.
const AnyRoomSubscribe = "room.>"
