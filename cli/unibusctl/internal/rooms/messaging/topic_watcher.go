package messaging

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// topicWatcher warns when the user loses topics of a room. A subscription then goes on with the rest, so nothing else would show
// that it skips messages. The client package calls handleRooms one call at a time.
type topicWatcher struct {
	*term.Console
	rooms []bus.RoomID // nil: all
	known map[bus.RoomID]*bus.TopicPermissions
}

func newTopicWatcher(c *term.Console, rooms ...bus.RoomID) *topicWatcher {
	return &topicWatcher{Console: c, rooms: rooms, known: map[bus.RoomID]*bus.TopicPermissions{}}
}

func (w *topicWatcher) handleRooms(grants []bus.RoomGrant) {
	for _, g := range grants {
		if w.rooms != nil && !slices.Contains(w.rooms, g.Room) {
			continue
		}
		if before, isKnown := w.known[g.Room]; isKnown && readsLess(g.Topics, before) {
			w.WarnAlways("your permissions changed: you may now read fewer topics of room %s. Your access is now: %s", g.Room, g.Topics)
		}
		w.known[g.Room] = g.Topics
	}
}

func readsLess(now, before *bus.TopicPermissions) bool {
	return slices.ContainsFunc(before.Readable(">"), func(filter string) bool { return !now.MaySubscribe(filter) })
}
