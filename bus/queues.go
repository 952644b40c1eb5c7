package bus

// NATS delivers a message to one member of each queue group. So whoever joins a group takes
// messages away from its other members, and the names of groups need permissions like subjects do.

const (
	// ServiceQueues matches the queue groups that are reserved for the services. No user may join one.
	ServiceQueues = "_unibus.>"

	recorderQueue         = "recorder"
	reservedRecorderQueue = "_unibus.recorder"
)

// RecorderQueue returns the queue group in which the recorders of all nodes subscribe to a room.
//
// It never changes for a durable room: while recorders were in two groups, each message without an ID would be stored
// twice. Users cannot join the group. In a room that was always durable, they cannot subscribe to its subjects. The
// reserved name is denied to every connection, even one from before the room became durable. In the remaining rooms,
// the legacy name is denied to connections made since the room became durable.
func RecorderQueue(r Room) string {
	if r.ReservedQueue {
		return reservedRecorderQueue
	}
	return recorderQueue
}

// OwnQueues returns the queue groups that only this user may join in a room with RestrictQueues:
// the user's nkey, and every name that begins with it and a dot.
func OwnQueues(user UserKey) [2]string {
	key := user.NKey()
	return [2]string{key, key + ".>"}
}

// AnyRoomSubscribe matches what RoomSubscribe returns for any room.
const AnyRoomSubscribe = "room.>"
