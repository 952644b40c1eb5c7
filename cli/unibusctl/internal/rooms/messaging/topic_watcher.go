package messaging

import (
	"slices"

	"unibus.internal/bus"
)

// topicWatcher warns when the user loses access to topics of a room. A subscription then continues with the remaining
// topics, so nothing else would show that it skips messages. The client package never calls handleRooms concurrently.
type topicWatcher struct {
	Console
	rooms           []bus.RoomID // nil: all
	lastPermissions map[bus.RoomID]*bus.TopicPermissions
}

func newTopicWatcher(c Console, rooms ...bus.RoomID) *topicWatcher {
	return &topicWatcher{Console: c, rooms: rooms, lastPermissions: map[bus.RoomID]*bus.TopicPermissions{}}
}

// handleRooms compares the user's topic permissions in each watched room with the previous ones, and warns if the user
// may now read fewer topics.
func (w *topicWatcher) handleRooms(grants []bus.RoomGrant) {
	for _, g := range grants {
		if w.rooms != nil && !slices.Contains(w.rooms, g.Room) {
			continue
		}
		if before, isKnown := w.lastPermissions[g.Room]; isKnown && lostReadAccess(g.Topics, before) {
			w.WarnAlways("your permissions changed: you may now read fewer topics of room %s. Your access is now: %s", g.Room, g.Topics)
		}
		w.lastPermissions[g.Room] = g.Topics
	}
}

// lostReadAccess reports whether before allowed reading some topic that now doesn't.
func lostReadAccess(now, before *bus.TopicPermissions) bool {
	return slices.ContainsFunc(before.Readable(">"), func(filter string) bool { return !now.MaySubscribe(filter) })
}
